//! Divides one turn of the policy into its reasoning, its answer and its tool calls.

use std::borrow::Cow;

use serde_json::Value;

use super::inline_results;
use crate::policy::CALL_TAG;
use crate::policy_format::PolicyTemplate;
use crate::reasoning::{
    ANALYSIS_CHANNEL, ANALYSIS_TAGS, GEMMA_TAGS, MAX_LAYOUT_SPACES, MISTRAL_TAGS, OTHER_REASONING_FIELDS, THINK_TAGS,
    find_tags, is_quotation, split_at_tag,
};
use crate::{ALL_REASONING_TAGS, Message, PolicyFormat, REASONING_FIELDS};

/// The tags in which prompts ask for the answer. Others may be the answer itself, as `<div></div>` is.
const ANSWER_TAGS: [&str; 3] = ["answer", "final_answer", "solution"];

/// One message of the assistant.
#[derive(Default)]
pub(super) struct PolicyTurn<'a> {
    /// The content, without `call_text`.
    pub(super) text: &'a str,
    /// The text of the caller with which it starts.
    pub(super) prefill: &'a str,
    /// The part of that text before a block of reasoning.
    pub(super) lead: &'a str,
    /// The reasoning at the start of the content.
    pub(super) block: Option<Block<'a>>,
    /// The reasoning in a field of the message.
    reasoning_field: Option<&'a Value>,
    /// The content after the block.
    pub(super) answer: &'a str,
    pub(super) calls: Cow<'a, [Value]>,
    /// The end of the content, if the calls were parsed from it.
    pub(super) call_text: &'a str,
    format: PolicyFormat,
}

/// Reasoning in the content of a message.
#[derive(Clone, Copy)]
pub(super) struct Block<'a> {
    text: &'a str,
    pub(super) bounds: Bounds,
}

/// The tags that a block has.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Bounds {
    /// `<think>Hm.</think>4`
    Both,
    /// `<think>Hm, so`: the turn was cut off, or has ended while it reasoned.
    Unclosed,
    /// `Hm.</think>4`: a guess that the prompt has opened the block.
    Unopened,
}

impl<'a> PolicyTurn<'a> {
    pub(super) fn of_text(text: &'a str, prefill: &str, format: PolicyFormat) -> Self {
        Self::split_content(text, prefill, Cow::default(), format).split_calls()
    }

    pub(super) fn of_message(message: &'a Message, prefill: &str, format: PolicyFormat) -> Self {
        let of_content = match message.calls() {
            [] => Self::of_text(message.text(), prefill, format),
            calls => Self::split_content(message.text(), prefill, calls.into(), format),
        };
        let turn = Self { reasoning_field: find_reasoning_field(message), ..of_content };

        if message.fields().get("channel").is_some_and(|channel| channel == ANALYSIS_CHANNEL) {
            return Self { block: Some(Block { text: turn.text, bounds: Bounds::Both }), lead: "", answer: "", ..turn };
        }
        // A parser has already found the reasoning, so `Write </think> last.` and `<think>x</think> is one.` are
        // answers. Some servers leave a copy of the reasoning, or an empty block, in the content.
        let (Some(Value::String(field)), Some(block)) = (turn.reasoning_field, turn.block) else { return turn };
        match block.text.trim() {
            "" if !turn.is_unopened() => turn,
            copy if !turn.is_unopened() && copy == field.trim() => Self { reasoning_field: None, ..turn },
            _ => Self { block: None, lead: "", answer: turn.text, ..turn },
        }
    }

    /// Reads a content. Only a block at its start is reasoning, so that later tags hide nothing of the answer.
    ///
    /// The caller's `prefill` may precede the block, as in `Let me solve this.\n<think>`.
    fn split_content(text: &'a str, prefill: &str, calls: Cow<'a, [Value]>, format: PolicyFormat) -> Self {
        let prefill = if text.starts_with(prefill) { &text[..prefill.len()] } else { "" };
        let whole = Self { text, prefill, answer: text, calls, format, ..Self::default() };

        if !prefill.is_empty() {
            let last_opening = find_tags(prefill, tags_of(format)).filter(|tag| tag.opens).last();
            let (lead, rest) = text.split_at(last_opening.map_or(prefill.len(), |tag| tag.position));
            if let Some((block, answer)) = leading_block(rest, format) {
                return Self { lead, block: Some(block), answer, ..whole };
            }
        }
        match leading_block(text, format).or_else(|| unopened_block(text, !whole.calls.is_empty(), format)) {
            Some((block, answer)) => Self { block: Some(block), answer, ..whole },
            None => whole,
        }
    }

    /// Parses the calls with which the answer ends, in the notation of a named policy.
    fn split_calls(self) -> Self {
        let Some(notation) = self.format.call_notation() else { return self };
        // a trainer's parser also finds a call after reasoning that was never closed
        let unclosed = self.block.filter(|block| block.bounds == Bounds::Unclosed);
        let rest = if unclosed.is_some() { self.text } else { self.answer };
        let Some(written) = notation.find(rest).map(|start| &rest[start..]) else { return self };
        let Some(calls) = notation.parse(written) else { return self };

        // templates write a line break or a space before a call
        let before = &self.text[..self.text.len() - written.len()];
        let text = before.strip_suffix(['\n', ' ']).unwrap_or(before);
        let turn = Self::split_content(text, self.prefill, calls.into(), self.format);
        Self { call_text: &self.text[text.len()..], ..turn }
    }

    pub(super) fn is_unopened(&self) -> bool {
        self.block.is_some_and(|block| block.bounds == Bounds::Unopened)
    }

    pub(super) fn has_reasoning(&self) -> bool {
        let has_block =
            self.block.is_some_and(|block| block.bounds == Bounds::Unclosed || !block.text.trim().is_empty());
        has_block || self.reasoning_field.is_some_and(|field| field.as_str().is_none_or(|text| !text.trim().is_empty()))
    }

    /// Returns the answer without the prefill, an end token and further reasoning.
    fn own_answer(&self) -> &str {
        let own_answer =
            if self.block.is_some() { self.answer } else { self.answer.get(self.prefill.len()..).unwrap_or_default() };
        let mut rest = self.format.strip_end(own_answer);
        while let Some((_, after)) = leading_block(rest, self.format) {
            rest = after;
        }
        rest
    }

    /// True if it has no call, and nothing in the tags for its answer: `<answer></answer>`, or only one of them.
    pub(super) fn has_only_answer_tags(&self) -> bool {
        let is_tag = |piece: &str| {
            let name = piece.trim_start().strip_prefix('<').and_then(|tag| tag.strip_suffix('>')).unwrap_or_default();
            ANSWER_TAGS.iter().any(|tag| tag.eq_ignore_ascii_case(name.trim_matches(['/', ' '])))
        };
        self.calls.is_empty() && self.own_answer().trim().split_inclusive('>').all(is_tag)
    }

    /// True if it has an answer or a tool call.
    pub(super) fn has_answer(&self) -> bool {
        let rest = self.own_answer();
        let only_tag = tags_of(self.format).iter().any(|[_, close]| rest.trim() == *close);
        let only_markup = self.format.policy().is_some_and(|policy| policy.response.is_cut_in_markup(rest));
        !(rest.trim().is_empty() || only_tag || only_markup) || !self.calls.is_empty()
    }

    /// True if it seems to stop inside a later block, as in `<search>a</search>\n<think>So` and `Well.<think>So`.
    ///
    /// A tag within a sentence is a quotation: `Begin with <think>.`
    pub(super) fn ends_in_later_block(&self) -> bool {
        let opening = find_tags(self.answer, tags_of(self.format)).last().filter(|tag| tag.opens);
        let ends_text = |last: char| last.is_ascii_alphanumeric() || "\n>.!?".contains(last);
        self.calls.is_empty() && opening.is_some_and(|tag| self.answer[..tag.position].ends_with(ends_text))
    }

    /// Returns its characters. Tags and layout do not count, because a message with fields lacks them. Padding does.
    pub(super) fn length(&self) -> usize {
        let calls = self.calls.iter().map(|call| call.get("function").unwrap_or(call));
        let of_calls: usize = calls.map(|call| value_length(&call["name"]) + value_length(&call["arguments"])).sum();
        if self.block.is_none() && self.reasoning_field.is_none() {
            return self.text.chars().count() + of_calls;
        }

        let (field, of_json) = match self.reasoning_field {
            Some(Value::String(text)) => (text.as_str(), 0),
            other => ("", other.map_or(0, value_length)),
        };
        let answer = self.answer.trim_ascii_start();
        let before_answer = &self.text[self.lead.len()..self.text.len() - answer.len()];
        let block = self.block.map_or(before_answer, |block| block.text).trim_ascii();
        let layout = spaces_around(block, before_answer) + spaces_around(field.trim_ascii(), field);
        let of_parts: usize =
            [self.lead, block, field.trim_ascii(), answer].iter().map(|part| part.chars().count()).sum();
        of_parts + layout.saturating_sub(MAX_LAYOUT_SPACES) + of_json + of_calls
    }

    /// True if the answer has further tags of reasoning, as in `<think>a</think>b<think>c</think>d`.
    pub(super) fn has_later_tags(&self) -> bool {
        find_tags(self.answer, tags_of(self.format)).next().is_some()
    }

    /// True unless these tags open and close blocks in turn. The last block may be cut off.
    ///
    /// Reasoning that quotes `<think>` may quote `</think>` too, so that its real end looks like a stray tag.
    pub(super) fn has_stray_tags(&self) -> bool {
        let tags = tags_of(self.format);
        let quotes_tags = self.block.is_some_and(|block| find_tags(block.text, tags).next().is_some());
        !quotes_tags && find_tags(self.answer, tags).enumerate().any(|(index, tag)| tag.opens != (index % 2 == 0))
    }

    /// True if it has tokens that a named policy writes between turns.
    pub(super) fn has_turn_tokens(&self) -> bool {
        let texts = [self.block.map_or("", |block| block.text), self.answer];
        self.format.policy().is_some_and(|policy| texts.iter().any(|text| policy.prompt.has_marker(text)))
    }

    /// True if the answer has a call that was not parsed, under a declared format.
    pub(super) fn has_unparsed_call(&self) -> bool {
        // a token that the template does not write before a call, such as `<|python_tag|>`
        if !self.call_text.is_empty() && self.answer.ends_with("|>") {
            return true;
        }
        let of_policy = self.format.policy().and_then(|policy| policy.call_start.as_deref());
        self.format.is_declared() && self.answer.contains(of_policy.unwrap_or(CALL_TAG))
    }

    /// True if it seems to hold a tool's result. That stays in the turn, because a policy can write its tags too.
    pub(super) fn has_inline_result(&self) -> bool {
        let field = self.reasoning_field.and_then(Value::as_str).unwrap_or_default();
        [field, self.block.map_or("", |block| block.text), self.answer].into_iter().any(inline_results::has_result)
    }

    /// Returns the content without such results.
    pub(super) fn without_inline_results(&self) -> String {
        let before_answer = &self.text[..self.text.len() - self.answer.len()];
        [before_answer, self.answer].map(inline_results::remove_results).concat() + self.call_text
    }

    /// True if the answer has tokens of a named policy's turns or reasoning, or what a decoder has left of them.
    pub(super) fn has_policy_markup(&self) -> bool {
        let Some(policy) = self.format.policy() else { return false };
        self.has_turn_tokens() || policy.response.has_markup(self.answer)
    }

    /// True if it may start with reasoning in tags that are not the policy's: `<plan>Hm.</plan>4`, or `<plan>Hm, so`.
    ///
    /// `<answer>4</answer>` is only an answer.
    pub(super) fn starts_with_other_tags(&self) -> bool {
        let start = self.answer.trim_start();
        let Some((name, rest)) = start.strip_prefix('<').and_then(|tag| tag.split_once('>')) else { return false };
        let is_name = name.chars().all(|letter| letter.is_ascii_alphabetic() || "_:".contains(letter));
        is_name && !rest.trim_end().ends_with(&format!("</{name}>"))
    }

    /// True if it starts with reasoning of gpt-oss or Gemma that is no block: `analysisHm.assistantfinal4`.
    pub(super) fn starts_with_channel(&self) -> bool {
        let after_name = self.text.strip_prefix(ANALYSIS_CHANNEL);
        let has_name = after_name.is_some_and(|rest| rest.starts_with(char::is_alphanumeric));
        let starts = [ANALYSIS_TAGS[0], GEMMA_TAGS[0], "thought\n"];
        self.block.is_none() && (has_name || starts.iter().any(|start| self.text.starts_with(start)))
    }
}

/// Returns the reasoning beside the content. SWE-agent's `thought` only repeats a part of the content.
fn find_reasoning_field(message: &Message) -> Option<&Value> {
    let usual = REASONING_FIELDS.iter().filter_map(|name| message.fields().get(*name));
    let others = OTHER_REASONING_FIELDS.iter().filter_map(|name| message.fields().get(*name));
    let others = others.filter(|value| value.as_str().is_none_or(|text| !message.text().contains(text.trim())));
    usual.chain(others).find(|value| *value != "")
}

/// Returns the tags that count beside those of a named policy. Any policy can be asked for `<think>`.
fn tags_of(format: PolicyFormat) -> &'static [[&'static str; 2]] {
    match format.template {
        None | Some(PolicyTemplate::Literal) => &ALL_REASONING_TAGS,
        Some(PolicyTemplate::Mistral) => &[THINK_TAGS, MISTRAL_TAGS],
        Some(_) => &[THINK_TAGS],
    }
}

/// Returns the block that a text opens at its start, and the text after it.
fn leading_block(text: &str, format: PolicyFormat) -> Option<(Block<'_>, &str)> {
    if let Some(policy) = format.policy()
        && let (Some(reasoning), answer) = policy.response.split(text)
    {
        let bounds = if answer.is_empty() && policy.response.is_open(text) { Bounds::Unclosed } else { Bounds::Both };
        return Some((Block { text: reasoning, bounds }, answer));
    }

    let start = text.trim_start();
    let (rest, close) = tags_of(format).iter().find_map(|[open, close]| Some((start.strip_prefix(open)?, close)))?;
    Some(match split_at_tag(rest, close) {
        Some((reasoning, answer)) => (Block { text: reasoning, bounds: Bounds::Both }, answer),
        None => (Block { text: rest, bounds: Bounds::Unclosed }, ""),
    })
}

/// Returns the text before the first tag and after it, if that tag closes a block.
///
/// The reader restores the tag that a named policy's prompt opens. So under a policy that has such prompts, a tag
/// without its partner is text. Under other named policies it is text if no answer or call follows it.
fn unopened_block(text: &str, has_calls: bool, format: PolicyFormat) -> Option<(Block<'_>, &str)> {
    let tags = if format.is_declared() { &[THINK_TAGS] } else { tags_of(format) };
    let close = find_tags(text, tags).next().filter(|tag| !tag.opens)?;
    let before = &text[..close.position];

    let answer = format.strip_end(close.after);
    let is_last = answer.trim().is_empty() && !has_calls;
    let is_text = format.policy().is_some_and(|policy| policy.opening().is_some() || is_last);
    if is_text || is_quotation(before, answer) {
        return None;
    }
    Some((Block { text: before, bounds: Bounds::Unopened }, close.after))
}

/// Counts the whitespace of a text outside of one of its slices.
fn spaces_around(slice: &str, text: &str) -> usize {
    let start = if slice.is_empty() { 0 } else { slice.as_ptr().addr() - text.as_ptr().addr() };
    let outside = text[..start].bytes().chain(text[start + slice.len()..].bytes());
    outside.filter(u8::is_ascii_whitespace).count()
}

fn value_length(value: &Value) -> usize {
    match value {
        Value::Null => 0,
        Value::String(text) => text.chars().count(),
        other => other.to_string().chars().count(),
    }
}
