//! Scores with a judge. An input becomes questions, which are computed like conversations. Their answers are then
//! combined into one answer for each response.

use std::sync::Arc;

use conversation::{Guess, Guesses, ItemError, ItemErrorKind, TextKind, Unread};
use dispatch::{ComputedScore, Critique, Item};
use judge::{Judge, Judgement, Question, Questionnaire, SharedQuestion, Subject, Tally, Topic};
use prompt::Steps;
use proto::v1::{self, ProblemCode};
use protocol::{MIN_SHARED_PREFIX, Outputs, Tail};

use super::context::{EncodeContext, EncodedInput, TokenizedText, UnscoredItem};
use crate::problem::Problem;
use crate::scoring::answer::{Answer, Blame, KeptCritique};
use crate::scoring::input::ScoreInput;
use crate::scoring::readout::ReadPlan;
use crate::scoring::saturating_u32;
use crate::scoring::size::{InputSize, QUESTION_BYTES, TOKEN_BYTES};
use crate::scoring::slot::{AnswerSlot, PendingAnswer};

/// A valid question, with its index among those of its input.
type IndexedQuestion = (usize, SharedQuestion);

/// Returns the size of the work for an input.
pub(super) fn size(judge: &Judge, input: &ScoreInput) -> InputSize {
    // an input beyond the judge's own limits is refused before anything is rendered
    let Ok(size) = judge.size(input.rubric.as_deref(), input.conversations) else {
        return InputSize::of_refusal(input.conversations);
    };

    let texts = input.texts;
    let shown_responses = if size.compares_responses { 2 } else { 1 };
    InputSize {
        text_bytes: size.wording_bytes
            + size.questions * texts.prompt
            + size.questions_per_response * texts.all_responses,
        longest_text_bytes: size.bytes_per_question + texts.prompt + shown_responses * texts.longest_response,
        json_bytes: input.json_bytes,
        min_result_bytes: size.questions * question_bytes(judge),
        bytes_per_token: TOKEN_BYTES,
    }
}

/// Returns the memory of a question and its answer, besides its tokens.
fn question_bytes(judge: &Judge) -> usize {
    QUESTION_BYTES + judge.critique_rule().map_or(0, |rule| rule.max_kept_bytes())
}

/// Turns the questions about an input into work.
pub(super) fn encode(
    judge: &Judge,
    context: &EncodeContext<'_>,
    input: &ScoreInput,
) -> Result<EncodedInput, ItemError> {
    let Questionnaire { questions, tally } =
        judge.ask_shared(context.encoder, subject(input)?, &context.encoding, context.is_wanted)?;
    context.meter.add(questions.len() * question_bytes(judge))?;

    // The questions about a response have it as their prefix. If each response has only one, they share the prompt.
    let own_questions = tally.own_questions(0).len();
    let related_questions = if own_questions > 1 { own_questions } else { questions.len() };

    let mut answers = Vec::with_capacity(questions.len());
    let mut work = Vec::new();
    let mut related = Vec::new();
    for (index, question) in questions.into_iter().enumerate() {
        match question {
            Ok(question) => {
                answers.push(pending_answer(&question));
                related.push((index, question));
            }
            Err(error) => answers.push(context.refuse(&error).into()),
        }

        if answers.len().is_multiple_of(related_questions) && !related.is_empty() {
            for together in divide(&related, &tally) {
                work.push(unscored_item(context, together)?);
            }
            // their ids are freed before the next ones are copied
            related.clear();
        }
    }
    Ok(EncodedInput { answers, work, tally: Some(Box::new(tally)) })
}

fn pending_answer(question: &SharedQuestion) -> AnswerSlot {
    AnswerSlot::Pending(PendingAnswer {
        tokens: saturating_u32(question.ids.tokens()),
        truncated_from: saturating_u32(question.truncated_from.unwrap_or_default()),
        unread: question.unread,
        guesses: question.guesses,
    })
}

/// Divides questions into items. An item has only one prefix, so each pair becomes an item if that takes fewer tokens.
fn divide<'a>(questions: &'a [IndexedQuestion], tally: &Tally) -> Vec<&'a [IndexedQuestion]> {
    let by_pair: Vec<_> = questions.chunk_by(|_, (next, _)| !tally.begins_pair(*next)).collect();
    let tokens_by_pair: usize = by_pair.iter().copied().map(item_tokens).sum();
    if tokens_by_pair < item_tokens(questions) { by_pair } else { vec![questions] }
}

/// Returns the length of the prefix of an item with these questions.
fn prefix_tokens(questions: &[IndexedQuestion]) -> usize {
    let [(_, first), others @ ..] = questions else { return 0 };
    let shared = others.iter().map(|(_, other)| first.ids.shared_tokens(&other.ids)).min().unwrap_or_default();
    if shared >= MIN_SHARED_PREFIX { shared } else { 0 }
}

/// Returns the number of tokens that an item with these questions stores.
fn item_tokens(questions: &[IndexedQuestion]) -> usize {
    let prefix = prefix_tokens(questions);
    prefix + questions.iter().map(|(_, question)| question.ids.tokens() - prefix).sum::<usize>()
}

/// Makes one item of questions. Only one of them at a time has all its ids.
fn unscored_item(context: &EncodeContext<'_>, questions: &[IndexedQuestion]) -> Result<UnscoredItem, ItemError> {
    context.meter.add(item_tokens(questions) * TOKEN_BYTES)?;

    let prefix_tokens = prefix_tokens(questions);
    let mut prefix = Arc::default();
    let mut tails = Vec::with_capacity(questions.len());
    let mut places = Vec::with_capacity(questions.len());
    for (conversation, (index, question)) in (0..).zip(questions) {
        let ids = question.ids.to_vec();
        if conversation == 0 {
            prefix = ids[..prefix_tokens].into();
        }
        let plan = ReadPlan::for_labels(&ids, &question.labels);
        places.push(context.place(*index, &plan));
        tails.push(Tail { conversation, ids: ids[prefix_tokens..].into(), readout: plan.readout });
    }
    Ok(UnscoredItem { item: Item::from_parts(prefix, tails), places })
}

/// Renders and tokenizes the questions about each conversation of an input.
pub(super) fn tokenize(
    judge: &Judge,
    context: &EncodeContext<'_>,
    input: &ScoreInput,
) -> Result<Vec<TokenizedText>, ItemError> {
    let Questionnaire { questions, tally } =
        judge.ask(context.encoder, subject(input)?, &context.encoding, context.is_wanted)?;

    let mut questions = questions.into_iter();
    let mut conversations = Vec::with_capacity(input.conversations);
    for response in 0..input.conversations {
        let own: Vec<_> = questions.by_ref().take(tally.own_questions(response).len()).collect();
        let conversation = match own.into_iter().collect() {
            Ok(own) => show_questions(context, own),
            Err(error) => TokenizedText::failed(context.problem(&error)),
        };
        context.meter.add(conversation.memory())?;
        conversations.push(conversation);
    }
    Ok(conversations)
}

fn show_questions(context: &EncodeContext<'_>, questions: Vec<Question>) -> TokenizedText {
    let Some(first) = questions.first() else { return TokenizedText::failed(Problem::internal()) };
    let first = TokenizedText::new(context, first.text.clone(), Ok(first.encoded.clone()));
    TokenizedText { questions, ..first }
}

fn subject(input: &ScoreInput) -> Result<Subject<'_>, ItemError> {
    let content = input.content.as_deref().map_err(Clone::clone)?;
    if input.steps != Steps::None {
        return Err(no_steps("step_positions"));
    }
    Ok(Subject { input: content, rubric: input.rubric.as_deref(), is_state: input.is_state })
}

/// Returns the error for an option that asks for the scores of steps.
pub(super) fn no_steps(option: &str) -> ItemError {
    ItemErrorKind::Rubric("a judge scores whole responses, not steps: omit this field".to_owned()).at(option)
}

/// Combines the answers to the questions into one answer for each response.
pub(super) fn combine(judge: &Judge, tally: &Tally, questions: &[Answer]) -> Vec<Answer> {
    (0..tally.responses()).map(|response| judge_response(judge, tally, questions, response)).collect()
}

fn judge_response(judge: &Judge, tally: &Tally, questions: &[Answer], response: usize) -> Answer {
    let needed: Vec<&Answer> = tally.needed_questions(response).into_iter().map(|index| &questions[index]).collect();

    let own = &questions[tally.own_questions(response)];
    let generated_tokens = sum(own, |answer| answer.generated_tokens);

    let judgement = tally.judge(response, |question| verdict_of(tally, question, &questions[question]));
    if let Some(failure) = deciding_failure(tally, questions, &needed, judgement.is_ok()) {
        return Answer { generated_tokens, ..failure.clone() };
    }
    let Some(first) = needed.iter().find_map(|answer| answer.result.as_ref().ok()) else {
        return Answer::failed(Problem::internal());
    };

    let mut guesses: Guesses = own.iter().map(|answer| answer.guesses).collect();
    if needed.iter().filter_map(|answer| critique_of(answer)).any(|critique| critique.has_appended_marker) {
        guesses.insert(Guess::AppendedMarker);
    }

    let (reward, verdicts) = match judgement {
        Ok(Judgement { reward, verdicts, has_forfeit }) => {
            if has_forfeit && reward.is_ok() {
                guesses.insert(Guess::Forfeit);
            }
            (reward.map_err(|low_mass| Problem::new(ProblemCode::LowMass, low_mass.to_string())), verdicts)
        }
        Err(question) => {
            (Err(Problem::new(ProblemCode::NoVerdict, describe_defect(tally, questions, question))), Vec::new())
        }
    };

    let result = reward.map(|score| ComputedScore {
        outputs: Outputs { score, others: Box::default() },
        output_names: Arc::default(),
        fingerprint: judge.fingerprint(&first.fingerprint).into(),
        tokens: sum(own, |answer| answer.result.as_ref().map_or(0, |score| score.tokens)),
        reused_tokens: sum(own, |answer| answer.result.as_ref().map_or(0, |score| score.reused_tokens)),
        critique: None,
        ..first.clone()
    });

    // an opponent without an answer says nothing about this response
    let of_pairs = needed.iter().map(|answer| answer.unread).collect::<Unread>() - TextKind::NoAnswer.into();
    let is_truncated = needed.iter().any(|answer| answer.truncated_from > 0);
    Answer {
        result,
        tokens: sum(own, |answer| if answer.result.is_ok() { answer.tokens } else { 0 }),
        truncated_from: if is_truncated { sum(own, |answer| answer.truncated_from.max(answer.tokens)) } else { 0 },
        unread: of_pairs | own.iter().map(|answer| answer.unread).collect(),
        guesses,
        blame: Blame::Other,
        cached: needed.iter().all(|answer| answer.cached || answer.result.is_err()),
        verdicts,
        generated_tokens,
        critiques: if judge.critique_rule().is_some() { kept_critiques(tally, own, response) } else { Box::default() },
        part_scores: Box::default(),
        substitute: None,
    }
}

/// Returns the failure that leaves a response without a score.
///
/// A question that cannot be asked, such as one with a very long opponent, only voids its comparison. Any other failure
/// in a group of pairs counts, because a retry would give other rewards.
fn deciding_failure<'a>(
    tally: &Tally,
    questions: &'a [Answer],
    needed: &[&'a Answer],
    has_judgement: bool,
) -> Option<&'a Answer> {
    let is_permanent = |answer: &&Answer| matches!(answer.status(), v1::Status::Invalid | v1::Status::TooLong);
    let is_temporary = |answer: &&Answer| answer.result.is_err() && !is_permanent(answer);

    // a retry cannot help then
    if !has_judgement && let Some(failure) = needed.iter().copied().find(is_permanent) {
        return Some(failure);
    }
    if tally.compares_responses() {
        return questions.iter().find(is_temporary);
    }
    needed.iter().copied().find(is_temporary)
}

/// Returns the values of a question's labels, if they are a verdict that counts.
fn verdict_of<'a>(tally: &Tally, question: usize, answer: &'a Answer) -> Option<&'a Outputs> {
    let score = answer.result.as_ref().ok()?;
    defect_of(tally, question, answer).is_none().then_some(&score.outputs)
}

fn critique_of(question: &Answer) -> Option<&Critique> {
    question.result.as_ref().ok()?.critique.as_deref()
}

/// Returns the reason why the critique for a question has no verdict that counts.
fn defect_of(tally: &Tally, question: usize, answer: &Answer) -> Option<String> {
    if let Some(defect) = critique_of(answer).and_then(|critique| critique.defect.clone()) {
        return Some(defect);
    }
    let echo = tally.check_echo(question, &answer.result.as_ref().ok()?.outputs).err()?;
    Some(echo.to_string())
}

/// Describes a critique without a verdict.
fn describe_defect(tally: &Tally, questions: &[Answer], question: usize) -> String {
    let defect = defect_of(tally, question, &questions[question]).unwrap_or_default();
    let first = tally.first_response(question);
    let Topic { criterion, opponent } = tally.topic(question);
    let order = opponent.map(|second| format!(", with response {first} before {second}")).unwrap_or_default();
    format!("for criterion {criterion:?}{order}, {defect}")
}

fn kept_critiques(tally: &Tally, own_questions: &[Answer], response: usize) -> Box<[KeptCritique]> {
    let kept = own_questions.iter().zip(tally.own_questions(response)).filter_map(|(answer, question)| {
        let text = critique_of(answer)?.text.as_deref()?.to_owned();
        let topic = tally.topic(question);
        Some(KeptCritique { criterion: topic.criterion.to_owned(), opponent: topic.opponent.map(saturating_u32), text })
    });
    kept.collect()
}

fn sum(answers: &[Answer], count: impl Fn(&Answer) -> u32) -> u32 {
    answers.iter().map(count).fold(0, u32::saturating_add)
}
