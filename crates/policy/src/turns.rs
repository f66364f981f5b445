//! Learns the text between turns.

use conversation::Role::{self, Assistant, System, Tool, User};
use conversation::{DerivedLayouts, PromptForm, REASONING_TAGS, Separator, has_end_token};
use serde_json::{Value, json};

use crate::error::Error;
use crate::probe::{
    ANSWER, FOLLOW_UP, Probe, Prober, QUESTION, REASONING, distinct, message, reasoning_probe, to_pattern,
};

pub(crate) const EXCHANGE: [(Role, &str); 2] = [(User, QUESTION), (Assistant, ANSWER)];
pub(crate) const DIALOGUE: [(Role, &str); 3] = [(User, QUESTION), (Assistant, ANSWER), (User, FOLLOW_UP)];

/// The conversations that show further separators. A template may refuse any of them.
const SHAPES: [&[Role]; 7] = [
    &[User, User],
    &[System, System, User],
    &[User, System, Assistant],
    &[User, Assistant, System, User],
    &[User, Assistant, Tool, Assistant],
    &[User, Assistant, Tool, Tool, Assistant],
    &[User, Assistant, Tool, User],
];
/// The names of a function in the two renderings. They are also the ids of its call, which Mistral wants of this length.
const FUNCTIONS: [&str; 2] = ["calculate", "translate"];

/// Returns the form of prompts, still without heads and switches.
pub(crate) fn learn(prober: &Prober<'_>) -> Result<PromptForm, Error> {
    prober.render(&Probe::of(&EXCHANGE))?;
    let header = learn_header(prober).filter(|header| !header.trim().is_empty()).ok_or(Error::NoTurns)?;
    let next_question = prober.between(&Probe::of(&DIALOGUE), ANSWER, FOLLOW_UP).unwrap_or_default();
    let markers = [&header, &next_question].into_iter().flat_map(|text| prober.markup.tokens(text));
    let markers = distinct(markers.map(|(_, token)| token.to_owned()));

    let mut separators = vec![Separator { from: User, to: Assistant, pattern: to_pattern(&header) }];
    if !next_question.trim().is_empty() {
        separators.push(Separator { from: Assistant, to: User, pattern: to_pattern(&next_question) });
    }
    for roles in SHAPES {
        for has_call in distinct([false, roles.contains(&Tool)]) {
            let shape = Shape { prober, header: &header, markers: &markers, roles, has_call };
            separators.extend((1..roles.len()).filter_map(|index| shape.separator_before(index)));
        }
    }

    let start_token = prober.token("bos_token").map(str::to_owned);
    Ok(PromptForm {
        start_token,
        heads: Vec::new(),
        header,
        separators: distinct(separators),
        derived: DerivedLayouts::default(),
        switches: Vec::new(),
        markers,
    })
}

/// Returns the text that follows every question, whether an answer, reasoning or nothing comes next.
fn learn_header(prober: &Prober<'_>) -> Option<String> {
    let before_answer = prober.between(&Probe::of(&EXCHANGE), QUESTION, ANSWER)?;
    let before_reasoning = prober.between(&reasoning_probe(QUESTION, REASONING, ANSWER), QUESTION, REASONING);
    let in_history = prober.between(&Probe::of(&DIALOGUE), QUESTION, ANSWER);
    let in_prompt = prober.after(&Probe::of(&EXCHANGE[..1]), QUESTION);

    let mut header = before_reasoning_tag(&before_answer);
    for text in [&before_reasoning, &in_history, &in_prompt].into_iter().flatten() {
        header = prober.markup.common_start(header, text);
    }

    // the template opens a block of reasoning in every turn
    if before_reasoning.is_some_and(|text| text.trim_end() == header.trim_end()) {
        header = &header[..prober.markup.tokens(header).last()?.0];
    }
    Some(header.to_owned())
}

fn before_reasoning_tag(text: &str) -> &str {
    &text[..REASONING_TAGS.as_flattened().iter().filter_map(|tag| text.find(tag)).min().unwrap_or(text.len())]
}

/// A conversation with one of the [`SHAPES`].
struct Shape<'a> {
    prober: &'a Prober<'a>,
    header: &'a str,
    markers: &'a [String],
    roles: &'a [Role],
    /// True if the assistant's turn before a result is a call, and false if it is a text.
    has_call: bool,
}

impl Shape<'_> {
    fn separator_before(&self, index: usize) -> Option<Separator> {
        let from = self.roles[index - 1];
        let to = self.roles[index];
        // these are the header and a part of the head
        if (from, to) == (User, Assistant) || (to == User && !self.roles[..index].contains(&User)) {
            return None;
        }

        let text = self.prober.between(&self.probe(self.roles.len()), &placeholder(index - 1), &placeholder(index))?;
        let text = match (from, to) {
            (_, Assistant) => self.up_to_turn(&text),
            (Assistant, Tool) if self.has_call => self.after_call(&text, index)?,
            _ => &text,
        };
        // without a token, the template has joined the two messages; it may also take any role for the assistant
        let is_marked = !self.prober.markup.tokens(text).is_empty();
        let is_header =
            from == User && self.prober.between(&Probe::of(&EXCHANGE), QUESTION, ANSWER).is_some_and(|own| own == text);
        (is_marked && !is_header).then(|| Separator { from, to, pattern: to_pattern(text) })
    }

    /// Removes what the template writes inside the assistant's turn.
    fn up_to_turn<'t>(&self, text: &'t str) -> &'t str {
        let last_token = self.prober.markup.tokens(self.header).last().map_or(0, |(position, _)| *position);
        match text.rsplit_once(&self.header[last_token..]) {
            Some((_, inside)) => &text[..text.len() - inside.len()],
            None => before_reasoning_tag(text),
        }
    }

    /// Removes the end of a call's notation, which is the policy's own text.
    fn after_call<'t>(&self, text: &'t str, index: usize) -> Option<&'t str> {
        let without_result = self.prober.after(&self.probe(index), &placeholder(index - 1))?;
        let call_length = self.prober.markup.common_start(text, &without_result).len();

        let mut tokens = self.prober.markup.tokens(text);
        tokens.retain(|(position, _)| *position <= call_length);
        let end =
            tokens.iter().find(|(_, token)| has_end_token(token) || self.markers.iter().any(|marker| marker == token));
        Some(&text[end.or(tokens.last())?.0..])
    }

    /// Returns the first messages.
    fn probe(&self, count: usize) -> Probe {
        Probe::default()
            .with_messages(FUNCTIONS.map(|name| (0..count).map(|index| self.message(index, name)).collect()))
    }

    fn message(&self, index: usize, name: &str) -> Value {
        let text = placeholder(index);
        match self.roles[index..] {
            [Assistant, Tool, ..] if self.has_call => {
                let call =
                    json!({"id": name, "type": "function", "function": {"name": name, "arguments": {"a": text}}});
                json!({"role": Assistant, "content": "", "tool_calls": [call]})
            }
            [Tool, ..] => json!({"role": Tool, "content": text, "name": name, "tool_call_id": name}),
            _ => message(self.roles[index], &text),
        }
    }
}

fn placeholder(index: usize) -> String {
    format!("Qzturn{index}")
}
