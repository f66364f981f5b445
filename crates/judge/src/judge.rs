//! A judge: the resolved content of its file, and the way from an item to its questions.

use std::collections::BTreeSet;
use std::sync::Arc;

use conversation::{
    Content, Guess, Input, ItemError, ItemErrorKind, Message, ModelNeeds, Role, RolloutNotes, RubricLines,
};
use prompt::{Encoder, Options};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use crate::built_in::built_in_text;
use crate::columns::{ColumnValues, single_braces};
use crate::critique::CritiqueRule;
use crate::echo::PlantedLabels;
use crate::error::{Error, check_limit, invalid};
use crate::file::{Formula, JudgeFile, Pairing, ValueKind};
use crate::inquiry::Inquiry;
use crate::judged::Judged;
use crate::limits::{
    MAX_CIRCLE_RESPONSES, MAX_COLUMNS, MAX_COMPARED_RESPONSES, MAX_PROBABILITIES, MAX_QUESTIONS, MAX_QUESTIONS_BYTES,
};
use crate::pair_rule::PairRule;
use crate::question::{QuestionStore, SharedQuestion, SharingStore, WholeStore};
use crate::questionnaire::{QuestionWriter, Questionnaire};
use crate::rubric::{Criterion, CriterionKind, CriterionOption, ROW_FIELD, Rubric, RubricFormat, RubricReader};
use crate::tally::{Layout, Tally};
use crate::unread::QuestionCheck;
use crate::wording::Wording;

const DEFAULT_MIN_MASS: f64 = 0.2;
/// Number of bytes of the hash that make the digest.
const DIGEST_BYTES: usize = 8;

/// The wordings, labels and formula with which a language model judges. Threads can share it.
#[derive(Debug)]
pub struct Judge {
    formula: Formula,
    min_mass: f64,
    strict_special_tokens: bool,
    /// The type of criteria that name none.
    default_kind: CriterionKind,
    /// The rubric of items that bring none.
    rubric: Option<Rubric>,
    rubric_reader: RubricReader,
    wordings: Vec<Wording>,
    pairing: Pairing,
    critique_rule: Option<Arc<CritiqueRule>>,
    reads_last_exchange: bool,
    has_fixed_scale: bool,
    digest: String,
}

/// The thing to judge.
#[derive(Debug, Clone, Copy)]
pub struct Subject<'a> {
    /// The conversations.
    pub input: &'a Input,
    /// The rubric that replaces the judge's own.
    pub rubric: Option<&'a Rubric>,
    /// True if an [`Content::Text`] is any text, and not a rendered conversation.
    pub is_state: bool,
}

/// The amount of work that an item makes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct QuestionnaireSize {
    /// Number of questions.
    pub questions: usize,
    /// Number of questions that show any one response.
    pub questions_per_response: usize,
    /// Bytes of the criteria and wordings of all questions, without the judged text.
    pub wording_bytes: usize,
    /// Bytes of the longest criterion with its wording, without the judged text.
    pub bytes_per_question: usize,
    /// True if there are pairs, whose questions show two responses.
    pub compares_responses: bool,
}

impl Judge {
    /// Parses the file of a judge.
    ///
    /// # Errors
    /// If the file is invalid. The error names the line or the field.
    pub fn parse(text: &str) -> Result<Self, Error> {
        Self::new(&JudgeFile::parse(text)?)
    }

    /// Creates the judge of a file whose quotes are filled in.
    ///
    /// # Errors
    /// If the file is invalid, or a quote is missing.
    pub fn new(file: &JudgeFile) -> Result<Self, Error> {
        if let Some(published) = file.missing_quotes() {
            return Err(Error::field("published", format!("the quotes from {} are not filled in", published.model)));
        }
        Self::compile(file)
    }

    /// Checks a file as far as that needs no model. Its quotes may be missing.
    ///
    /// # Errors
    /// If the file is invalid.
    pub fn check_file(file: &JudgeFile) -> Result<(), Error> {
        Self::compile(file).map(drop)
    }

    pub(crate) fn compile(file: &JudgeFile) -> Result<Self, Error> {
        let min_mass = file.min_mass.unwrap_or(DEFAULT_MIN_MASS);
        if !(0.0..=1.0).contains(&min_mass) {
            return Err(Error::field("min_mass", format!("expected a probability from 0 to 1, found {min_mass}")));
        }

        let compile = |kind| file.section(kind).map(|section| Wording::new(kind, section));
        let wordings: Vec<_> = CriterionKind::ALL.into_iter().filter_map(compile).collect::<Result<_, _>>()?;
        let Some(first) = wordings.first() else {
            let advice = "add extends = \"default\", or one of the sections [yes_no], [choice], [rating] and [pair]";
            return Err(Error::field("the file", format!("there is no wording: {advice}")));
        };

        let rubric_reader = RubricReader {
            format: file.rubric.clone().unwrap_or_default(),
            rating_labels: file.section(CriterionKind::Rating).map(|rating| rating.labels.clone()).unwrap_or_default(),
        };
        let mut judge = Self {
            formula: file.formula.unwrap_or_default(),
            min_mass,
            strict_special_tokens: file.strict_special_tokens.unwrap_or(true),
            default_kind: file.default_kind.unwrap_or(first.kind),
            rubric: Rubric::from_judge_file(&file.criteria(), &rubric_reader)?,
            rubric_reader,
            wordings,
            pairing: file.pairs.unwrap_or_default(),
            critique_rule: file.reasoning.as_ref().map(|section| section.resolve().map(Arc::new)).transpose()?,
            has_fixed_scale: file.has_fixed_scale(),
            reads_last_exchange: file.reads_last_exchange(),
            digest: String::new(),
        };
        judge.digest = judge.compute_digest();

        let wording = judge.wording(judge.default_kind).map_err(|error| error.at("type"))?;
        if judge.rubric.is_none() {
            judge.rubric = Rubric::from_value(&whole_question(wording), "criteria", &judge.rubric_reader, None)?;
        }
        if let Some(rubric) = &judge.rubric {
            rubric.check_weights()?;
            judge.inquiries(None)?;
        }
        Ok(judge)
    }

    /// Returns the built-in judge of this name, unless it quotes a model's files.
    pub fn built_in(name: &str) -> Option<Self> {
        Self::parse(built_in_text(name)?).ok()
    }

    /// Checks a rubric for all rows, without their columns.
    ///
    /// # Errors
    /// If the rubric is invalid, is ambiguous or exceeds a limit.
    pub fn check_rubric(&self, json: &str, lines: Option<RubricLines>) -> Result<(), ItemError> {
        Rubric::from_json(json, &self.rubric_reader, lines).map(drop)
    }

    /// Reads the rubric of a row, and the columns that fill placeholders. `column` returns the value of one.
    ///
    /// # Errors
    /// As [`check_rubric`](Self::check_rubric), and if a column has no value.
    pub fn read_row(
        &self,
        rubric: &str,
        lines: Option<RubricLines>,
        column: impl Fn(&str) -> Option<Value>,
    ) -> Result<Option<Rubric>, ItemError> {
        let of_row = Rubric::from_json(rubric, &self.rubric_reader, lines)?.map(|read| read.with_row_json(rubric));
        if let Some(name) = self.format_fields(of_row.as_ref()).find(|name| column(name).is_some()) {
            return Err(single_braces(name).at(ROW_FIELD));
        }

        let names = Vec::from_iter(self.column_names(of_row.as_ref()));
        if names.is_empty() {
            return Ok(of_row);
        }

        let columns = Arc::new(ColumnValues::read(&names, column).map_err(|error| error.at(ROW_FIELD))?);
        Ok(of_row.or_else(|| self.rubric.clone()).map(|rubric| rubric.with_columns(columns)))
    }

    /// Returns the columns of a row that the judge's file reads.
    pub fn columns(&self) -> Vec<String> {
        let mut names = self.column_names(None);
        names.extend(self.format_fields(None));
        names.extend(self.wordings.iter().flat_map(|wording| &wording.columns).map(String::as_str));
        names.into_iter().map(str::to_owned).collect()
    }

    fn column_names<'a>(&'a self, rubric: Option<&'a Rubric>) -> BTreeSet<&'a str> {
        self.inquiries(rubric).into_iter().flatten().flat_map(Inquiry::column_names).collect()
    }

    /// Returns the first names in single braces. One that is also a column of the row was meant as a placeholder.
    fn format_fields<'a>(&'a self, rubric: Option<&'a Rubric>) -> impl Iterator<Item = &'a str> {
        self.inquiries(rubric).into_iter().flatten().flat_map(Inquiry::format_fields).take(MAX_COLUMNS)
    }

    /// Returns the lowest reward that a row's rubric, or else the judge's own, can give. Logits have none.
    pub fn lowest_reward(&self, rubric: Option<&Rubric>) -> Option<f32> {
        let inquiries = self.inquiries(rubric).ok()?;
        Tally::new(&inquiries, Layout::new(&inquiries, 1, self.pairing), self.formula, self.min_mass).lowest_reward()
    }

    /// Reads the turns of an input that the wordings have a place for.
    pub(crate) fn read_input(&self, encoder: &Encoder, input: &Input, options: &Options) -> Result<Judged, ItemError> {
        let mut judged = Judged::read(encoder, input, options)?;
        if self.reads_last_exchange {
            judged.keep_last_question();
        }
        // truncation must not keep them in place of turns that are shown
        if !self.wordings.iter().any(|wording| wording.shows.later_turns) {
            judged.later_turns.clear();
        }
        Ok(judged)
    }

    fn compute_digest(&self) -> String {
        let wordings: Vec<_> = self.wordings.iter().map(|wording| json!([wording.kind, wording.section])).collect();
        let mut content = json!({
            "formula": self.formula,
            "min_mass": self.min_mass,
            "strict_special_tokens": self.strict_special_tokens,
            "type": self.default_kind,
            "criteria": self.rubric.as_ref().map(Rubric::criteria),
            "wordings": wordings,
        });
        if self.rubric_reader.format != RubricFormat::default() {
            content["rubric"] = json!(self.rubric_reader.format);
        }
        if self.pairing != Pairing::default() {
            content["pairs"] = json!(self.pairing);
        }
        if let Some(critique_rule) = self.critique_rule.as_deref() {
            content["reasoning"] = json!(critique_rule);
        }
        Sha256::digest(content.to_string()).iter().take(DIGEST_BYTES).map(|byte| format!("{byte:02x}")).collect()
    }

    /// Returns 16 hex digits that identify the content, whatever the comments, the layout and the line ends.
    pub fn digest(&self) -> &str {
        &self.digest
    }

    /// Returns the fingerprint of the judge's results, from that of the model.
    pub fn fingerprint(&self, weights: &str) -> String {
        format!("{weights}-{}", self.digest)
    }

    /// Returns the label mass below which a response has no score.
    pub fn min_mass(&self) -> f64 {
        self.min_mass
    }

    /// Returns the way in which it reasons; None if it answers at once.
    pub fn critique_rule(&self) -> Option<&Arc<CritiqueRule>> {
        self.critique_rule.as_ref()
    }

    /// True if the judge has criteria of its own, so that items need no rubric.
    pub fn has_criteria(&self) -> bool {
        self.rubric.is_some()
    }

    /// Returns the rubric of items that bring none.
    pub fn rubric(&self) -> Option<&Rubric> {
        self.rubric.as_ref()
    }

    /// Returns the rule that tells under which rubrics it compares responses.
    pub fn pair_rule(&self) -> PairRule {
        PairRule { reader: self.rubric_reader.clone(), default_kind: self.default_kind }
    }

    /// Returns the facts that decide how rows are read for it.
    pub fn needs(&self, lines: Option<RubricLines>) -> ModelNeeds {
        self.pair_rule().into_needs(self.compares_responses(), lines)
    }

    /// True if one of the judge's own criteria is a pair.
    pub fn compares_responses(&self) -> bool {
        self.compares_with(None)
    }

    /// True if a row's rubric, or else the judge's own, has a pair.
    pub fn compares_with(&self, rubric: Option<&Rubric>) -> bool {
        self.inquiries(rubric).is_ok_and(|inquiries| inquiries.iter().any(Inquiry::is_pair))
    }

    /// True if the judge has criteria of its own, and their reward is always between 0 and 1.
    pub fn rewards_probabilities(&self) -> bool {
        let Ok(inquiries) = self.inquiries(None) else { return false };
        let is_probability = |inquiry: &Inquiry<'_>| {
            inquiry.criterion.weight >= 0.0 && inquiry.wording.section.value == ValueKind::Probability
        };
        let is_normalized = match &inquiries[..] {
            _ if self.formula == Formula::Mean => true,
            [only] => only.criterion.weight == 1.0 && only.wording.kind.is_binary(),
            _ => false,
        };
        is_normalized && inquiries.iter().all(is_probability)
    }

    /// Asks about a sample with each wording and with the judge's own criteria.
    ///
    /// # Errors
    /// If a wording or a label does not work with the model's template or tokenizer, or if the template loses the
    /// prompt, the response or the criterion.
    pub fn check(&self, encoder: &Encoder) -> Result<(), Error> {
        let prompt = vec![Message::new(Role::User, "What is 2 + 2?")];
        let input = Input::group(prompt, vec!["4".to_owned(), "5".to_owned()]);
        let options = self.resolve_options(&Options::default());
        let read = |input: &Input| Judged::read(encoder, input, &options);
        let judged = read(&input)?;
        let check = QuestionCheck {
            input: &input,
            read: &read,
            options: options.messages,
            notes: &|_| Ok(RolloutNotes::default()),
            is_sample: true,
        };
        let columns = Arc::new(ColumnValues::sample(&self.columns()));
        let try_inquiry = |inquiry: Inquiry<'_>| {
            let inquiries = [Inquiry { columns: &columns, ..inquiry }];
            let mut writer =
                QuestionWriter::new(encoder.questions(&options, &|| true), &judged, &inquiries, &check, &options)
                    .with_critique_rule(self.critique_rule.as_deref());
            writer
                .write::<WholeStore>(Layout::new(&inquiries, judged.responses.len(), self.pairing))?
                .questions
                .into_iter()
                .try_for_each(|question| question.map(drop))
        };

        for wording in &self.wordings {
            let criterion = sample_criterion(wording);
            let result = Inquiry::new(&criterion, wording, &columns).map_err(ItemError::from).and_then(try_inquiry);
            result.map_err(|error| Error::field(wording.kind.to_string(), describe_failed_sample(&error)))?;
        }

        let Some(rubric) = &self.rubric else { return Ok(()) };
        for (index, inquiry) in self.inquiries(None)?.into_iter().enumerate() {
            try_inquiry(inquiry).map_err(|error| error.kind.at(rubric.path(index)))?;
        }
        Ok(())
    }

    /// Returns the size of the questionnaire for this many responses. It renders nothing.
    ///
    /// # Errors
    /// If there is no rubric, the judge cannot ask it, or a limit is exceeded.
    pub fn size(&self, rubric: Option<&Rubric>, responses: usize) -> Result<QuestionnaireSize, ItemError> {
        Ok(measure(&self.inquiries(rubric)?, responses, self.pairing)?)
    }

    /// Writes the questions about a subject. Those that were not begun once `keep_going` returns false are cancelled.
    ///
    /// # Errors
    /// As [`size`](Self::size), if the input has no responses that can be judged, and if the questions take too much
    /// memory.
    pub fn ask(
        &self,
        encoder: &Encoder,
        subject: Subject<'_>,
        options: &Options,
        keep_going: &(dyn Fn() -> bool + Sync),
    ) -> Result<Questionnaire, ItemError> {
        self.write_questions::<WholeStore>(encoder, subject, options, keep_going)
    }

    /// Writes the same questions without their texts, and stores their common ids once.
    ///
    /// # Errors
    /// As [`ask`](Self::ask).
    pub fn ask_shared(
        &self,
        encoder: &Encoder,
        subject: Subject<'_>,
        options: &Options,
        keep_going: &(dyn Fn() -> bool + Sync),
    ) -> Result<Questionnaire<SharedQuestion>, ItemError> {
        self.write_questions::<SharingStore>(encoder, subject, options, keep_going)
    }

    fn write_questions<S: QuestionStore>(
        &self,
        encoder: &Encoder,
        subject: Subject<'_>,
        options: &Options,
        keep_going: &(dyn Fn() -> bool + Sync),
    ) -> Result<Questionnaire<S::Stored>, ItemError> {
        let inquiries = self.inquiries(subject.rubric)?;
        measure(&inquiries, subject.input.conversation_count(), self.pairing)?;
        inquiries.iter().try_for_each(Inquiry::check_is_filled).map_err(|error| error.at(ROW_FIELD))?;

        if !subject.is_state
            && let Some(rubric) = subject.rubric
        {
            rubric.check_weights()?;
        }

        let with_reasoning = match subject.input.content {
            Content::Text(_) if subject.is_state => subject.input,
            _ => &*encoder.read_messages(subject.input, &options.after_reasoning())?,
        };
        let input = if with_reasoning.has_messages() {
            &*encoder.read_messages(with_reasoning, options)?
        } else {
            subject.input
        };
        let resolved = self.resolve_options(options).after_reasoning();
        let read = |input: &Input| match &input.content {
            Content::Text(state) => Ok(Judged::state(state)),
            _ => self.read_input(encoder, input, &resolved),
        };
        let of_rubric = subject.rubric.or(self.rubric.as_ref()).map(Rubric::guesses).unwrap_or_default();
        options.messages.check_guesses(of_rubric).map_err(|error| error.kind.at(ROW_FIELD))?;
        let notes = |response| {
            let mut notes = RolloutNotes::default();
            if !subject.is_state {
                let rollout = with_reasoning.rollout(response, options.messages.reading().format);
                notes = encoder.notes(input, response, rollout.as_ref(), &self.resolve_options(options))?;
            }
            // the question puts a text into the template
            Ok(RolloutNotes { guesses: (notes.guesses - Guess::NoTemplate.into()) | of_rubric, ..notes })
        };

        let judged = read(input)?;
        let check = QuestionCheck { input, read: &read, options: resolved.messages, notes: &notes, is_sample: false };
        inquiries.iter().try_for_each(|inquiry| check_variables(&judged, inquiry.wording))?;

        let layout = Layout::new(&inquiries, judged.responses.len(), self.pairing);
        let mut writer =
            QuestionWriter::new(encoder.questions(&resolved, keep_going), &judged, &inquiries, &check, &resolved)
                .with_critique_rule(self.critique_rule.as_deref());
        if let Some(input) = &subject.input.fallback
            && !writer.accepts_turns()
        {
            return self.write_questions::<S>(encoder, Subject { input, ..subject }, options, keep_going);
        }

        let written = writer.write::<S>(layout)?;
        let planted = self.critique_rule().map(|rule| PlantedLabels::find(&rule.marker, &judged, &inquiries));
        let tally = Tally::new(&inquiries, layout, self.formula, self.min_mass)
            .with_responses(&judged.responses)
            .with_planted(planted.unwrap_or_default())
            .with_unopposed(written.unopposed);
        Ok(Questionnaire { questions: written.questions, tally })
    }

    /// Returns the options of a call, which cannot switch off the judge's strict special tokens. The limit on the
    /// length leaves room for a critique.
    fn resolve_options(&self, options: &Options) -> Options {
        let critique_tokens = self.critique_rule.as_ref().map_or(0, |rule| rule.max_tokens);
        let max_length = options.max_length.map(|length| length.saturating_sub(critique_tokens));
        // a question quotes the responses, so only strict mode keeps their tokens as text
        Options { max_length, is_literal: true, ..options.or_strict(self.strict_special_tokens) }
    }

    /// Finds the wording and the labels for each criterion of a row's rubric, or else of the judge's own.
    fn inquiries<'a>(&'a self, of_row: Option<&'a Rubric>) -> Result<Vec<Inquiry<'a>>, ItemError> {
        let rubric = of_row.or(self.rubric.as_ref()).ok_or_else(|| {
            invalid(
                "the model is a judge without criteria of its own: give a rubric, or add criteria to its judge file",
            )
            .at(ROW_FIELD)
        })?;

        // a model with a fixed question has one criterion, whose text only repeats its name
        let may_be_hidden = !rubric.is_of_row() && matches!(rubric.criteria(), [only] if only.text == only.name);
        let resolve = |criterion: &'a Criterion| {
            let inquiry =
                Inquiry::new(criterion, self.wording(criterion.kind_or(self.default_kind))?, &rubric.columns)?;
            inquiry.check_placeholders()?;
            if self.has_fixed_scale {
                inquiry.check_whole_scale()?;
            }
            if may_be_hidden { Ok(inquiry) } else { inquiry.check_is_shown().map(|()| inquiry) }
        };

        let criteria = rubric.criteria().iter().enumerate();
        criteria.map(|(index, criterion)| resolve(criterion).map_err(|error| error.at(rubric.path(index)))).collect()
    }

    fn wording(&self, kind: CriterionKind) -> Result<&Wording, ItemErrorKind> {
        self.wordings.iter().find(|wording| wording.kind == kind).ok_or_else(|| {
            let kinds: Vec<_> = self.wordings.iter().map(|wording| wording.kind.to_string()).collect();
            invalid(format!("the judge has no wording for the type {kind}, only for: {}", kinds.join(", ")))
        })
    }
}

/// Counts the questions of an item, and checks the limits.
fn measure(inquiries: &[Inquiry<'_>], responses: usize, pairing: Pairing) -> Result<QuestionnaireSize, ItemErrorKind> {
    let compares_responses = inquiries.iter().any(Inquiry::is_pair);
    if compares_responses && responses < 2 {
        return Err(invalid("a pair criterion compares responses: give a prompt with two or more of them in one item"));
    }
    if compares_responses {
        let limit = if pairing == Pairing::Circle { MAX_CIRCLE_RESPONSES } else { MAX_COMPARED_RESPONSES };
        check_limit(responses, limit, "responses for a pair criterion")?;
    }

    let layout = Layout::new(inquiries, responses, pairing);
    let questions = layout.questions();
    let labels: usize = inquiries.iter().map(|inquiry| inquiry.labels.len()).sum();
    check_limit(questions, MAX_QUESTIONS, "questions in one item")?;
    check_limit(labels.saturating_mul(responses), MAX_PROBABILITIES, "probabilities in the answer to one item")?;
    check_limit(inquiries.iter().map(Inquiry::bytes).sum(), MAX_QUESTIONS_BYTES, "bytes of filled criteria")?;

    let mut questions_per_response = 0;
    let mut wording_bytes = 0;
    for inquiry in inquiries {
        if inquiry.is_pair() {
            // with each opponent, in both orders
            questions_per_response += 2 * layout.opponent_count();
            wording_bytes += inquiry.bytes() * responses * layout.opponent_count();
        } else {
            questions_per_response += 1;
            wording_bytes += inquiry.bytes() * responses;
        }
    }

    let bytes_per_question = inquiries.iter().map(Inquiry::bytes).max().unwrap_or(0);
    Ok(QuestionnaireSize { questions, questions_per_response, wording_bytes, bytes_per_question, compares_responses })
}

/// Refuses tools, documents and `chat_template_kwargs` that would not reach the model.
fn check_variables(judged: &Judged, wording: &Wording) -> Result<(), ItemErrorKind> {
    let problem = if judged.has_lists && !wording.shows.prompt {
        "does not show the prompt, to which tools and documents belong"
    } else if judged.kwargs.is_some() && wording.section.text.is_some() {
        "uses no chat template, which would read chat_template_kwargs"
    } else {
        return Ok(());
    };
    Err(invalid(format!("the judge's wording for {} {problem}: remove them from the input", wording.kind)))
}

/// Returns the rubric of a wording that is a whole question; null if the wording needs criteria.
fn whole_question(wording: &Wording) -> Value {
    if wording.shows.criterion || wording.kind == CriterionKind::Choice {
        return Value::Null;
    }

    let labels = &wording.section.labels;
    let mut criterion = json!({ "name": "question", "text": "question", "labels": labels });
    let numbers: Option<Vec<i32>> = labels.iter().map(|label| label.trim().parse().ok()).collect();
    if let Some(numbers) = numbers
        && wording.kind == CriterionKind::Rating
    {
        criterion["levels"] =
            numbers.iter().map(|number| json!({ "text": number.to_string(), "value": number })).collect();
    }
    json!([criterion])
}

/// Returns a criterion that uses all labels of a wording.
fn sample_criterion(wording: &Wording) -> Criterion {
    let option_count = if wording.kind.is_binary() { 0 } else { wording.section.labels.len() };
    Criterion {
        name: String::new(),
        text: "The response is correct.".to_owned(),
        weight: 0.0,
        kind: Some(wording.kind),
        options: vec![CriterionOption { text: "an option".to_owned(), value: None }; option_count],
        labels: Vec::new(),
    }
}

fn describe_failed_sample(error: &ItemError) -> String {
    match error.kind {
        ItemErrorKind::NoTemplate => {
            "the model has no chat template: use an instruction-tuned model, or a judge whose wording is a text"
                .to_owned()
        }
        _ => error.to_string(),
    }
}
