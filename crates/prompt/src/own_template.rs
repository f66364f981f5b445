//! Recognizes a trainer's text that is in the model's own template, and completes it. Samples show what the template
//! writes around the messages:
//!
//! ```text
//! start  head  question  header  (empty reasoning)  answer  ending
//! ```
//!
//! Such a text is not parsed, because the parser drops default system prompts, and knows only a few templates.

use std::slice;

use conversation::{
    ALL_REASONING_TAGS, Input, ItemError, ReadOptions, ResponseStart, drop_reasoning, strip_response_end,
    strip_start_tokens,
};
use jinja::is_space;
use serde_json::{Map, Value, json};

use crate::template::ChatTemplate;

// the texts of the samples
const SYSTEM: &str = "sample-system";
const QUESTION: &str = "sample-question";
const ANSWER: &str = "sample-answer";

/// The texts that a model's chat template writes around the messages.
#[derive(Debug, Clone)]
pub struct OwnTemplate {
    /// The BOS token that it writes, if any.
    start: String,
    /// The text before the first message, without BOS: before a question, and before a system message if it shows one.
    heads: Vec<String>,
    /// The text from a question to its answer.
    header: String,
    /// The start of the header that a prompt has. gpt-oss's stops at the role, and the policy writes the channel.
    prompt_end: String,
    /// The empty block that it writes before a last answer without reasoning, as Qwen3's does.
    empty_reasoning: String,
    /// The tags of that block.
    reasoning_tags: [&'static str; 2],
    /// The text after the last answer. The model was trained to give its score there.
    ending: String,
    /// True if it removes the whitespace around an answer.
    trims: bool,
}

impl OwnTemplate {
    /// Renders the samples. Returns `None` if the template refuses a question with its answer, or marks no turns.
    pub(crate) fn new(template: &ChatTemplate) -> Option<Self> {
        let without_bos = Map::from_iter([("bos_token".to_owned(), Value::from(""))]);
        let messages = [("system", SYSTEM), ("user", QUESTION), ("assistant", &format!("{ANSWER}\t"))]
            .map(|(role, content)| json!({"role": role, "content": content}));
        let sample = template.render_with(&messages[1..], &without_bos).ok()?;
        let with_system = template.render_with(&messages, &without_bos).unwrap_or_default();

        let (head, rest) = sample.split_once(QUESTION)?;
        let (between, ending) = rest.split_once(ANSWER)?;
        let (reasoning_start, reasoning_tags) = find_reasoning(between).unwrap_or((between.len(), ["", ""]));
        let (header, empty_reasoning) = between.split_at(reasoning_start);
        let prompt_end = find_prompt_end(template, &messages[1]).filter(|end| header.starts_with(end));
        let with_bos = template.render(&messages[1..]).ok()?;
        let heads = [Some(head), with_system.split_once(SYSTEM).map(|(head, _)| head)];
        (!header.trim().is_empty()).then(|| Self {
            start: with_bos[..with_bos.len() - strip_start_tokens(&with_bos).len()].to_owned(),
            heads: heads.into_iter().flatten().map(|head| strip_start_tokens(head).to_owned()).collect(),
            header: header.to_owned(),
            prompt_end: prompt_end.as_deref().unwrap_or(header).trim_end().to_owned(),
            empty_reasoning: empty_reasoning.to_owned(),
            reasoning_tags,
            ending: ending.trim_start_matches('\t').to_owned(),
            trims: !ending.starts_with('\t'),
        })
    }

    /// Splits a text after its first prompt.
    pub fn split<'t>(&self, text: &'t str) -> Option<(&'t str, &'t str)> {
        Some(text.split_at(text.find(&self.prompt_end)? + self.prompt_end.len()))
    }

    /// True if a text begins a prompt in this template. It need not reach the assistant's turn.
    pub fn begins(&self, text: &str) -> bool {
        self.heads.iter().any(|head| !head.is_empty() && strip_start_tokens(text).starts_with(head))
    }

    /// True if a prompt has the lines of a head, and ends in an open answer. Dates may differ, and tools may come between
    /// the lines.
    ///
    /// So a prompt of Llama 3 is not in the template of Llama 3.1, which always writes a system turn with dates.
    pub fn has_rendered(&self, prompt: &str) -> bool {
        let starts_value = |next: char| next == ':' || next.is_ascii_digit();
        let has_line = |line: &str| prompt.contains(line.split(starts_value).next().unwrap_or_default().trim_end());
        let Some((_, prefill)) = prompt.rsplit_once(&self.prompt_end) else { return false };
        let is_open = self.ending.trim().is_empty() || !prefill.trim_end().ends_with(self.ending.trim());
        is_open && self.heads.iter().any(|head| head.lines().all(has_line))
    }

    /// True if the last answer in a prompt has its end, so that something else follows it.
    pub fn has_closed_answer(&self, prompt: &str) -> bool {
        let ending = self.ending.trim();
        !ending.is_empty() && prompt.rsplit_once(&self.prompt_end).is_some_and(|(_, rest)| rest.contains(ending))
    }

    /// Returns the text of a rollout, with its last answer as the template ends it. All other turns keep their tokens,
    /// except for reasoning that the options drop.
    ///
    /// # Errors
    /// If the reasoning cannot be dropped.
    pub fn complete(&self, prompt: &str, response: &str, options: ReadOptions) -> Result<Input, ItemError> {
        let prompt = self.with_own_start(prompt);
        let start = ResponseStart { is_completed: true, prompt_bytes: Some(prompt.len()), ..ResponseStart::default() };
        let (earlier, open_turn) = prompt.split_at(prompt.rfind(&self.prompt_end).unwrap_or(0));
        let written = [open_turn, self.strip_ending(response)].concat();

        // gpt-oss reasons in a message of its own, before the header of its answer
        let Some(answer_start) = written.find(self.bare_header()) else {
            // like a cut prompt, so that a run of only such texts gets a warning
            let start = ResponseStart { lacks_answer: true, is_completed: false, ..start };
            return Ok(Input { start, ..Input::text([earlier, &written, &self.ending].concat()) });
        };
        let text = [earlier, &written[if options.drops_reasoning { answer_start } else { 0 }..]].concat();

        let mut pieces = text.split(self.bare_header());
        let mut text = pieces.next().unwrap_or_default().to_owned();
        let spaces = &self.header[self.bare_header().len()..];
        let pieces: Vec<_> = pieces.map(|piece| piece.strip_prefix(spaces).unwrap_or(piece)).collect();
        let last = pieces.len().saturating_sub(1);
        let (answers, replies): (Vec<_>, Vec<_>) = pieces[..last].iter().map(|piece| self.split_answer(piece)).unzip();

        let answers = answers.iter().chain(pieces.last()).map(|answer| (*answer).to_owned());
        let mut turns = Input::group(Vec::new(), answers.collect());
        // in an episode, an earlier turn may have done the work
        let lacks_answer = written.matches(self.bare_header()).count() == 1
            && turns.rollout(last, options.format).is_some_and(|turn| turn.has_given_up(options.drops_reasoning));
        if options.drops_reasoning {
            turns = drop_reasoning(&turns, options.format)?;
        }

        for (index, turn) in (0..=last).flat_map(|index| turns.conversation(index)).enumerate() {
            text += &self.header;
            if index < last {
                text += turn.text();
                text += replies[index];
            } else {
                text += &self.last_turn(turn.text());
            }
        }
        let start = ResponseStart { lacks_answer, ..start };
        Ok(Input { guesses: vec![turns.guesses_of(last)], start, ..Input::text(text) })
    }

    /// Replaces a policy's BOS by the template's. LFM2 and Qwen both have ChatML, but only LFM2 has a BOS.
    fn with_own_start(&self, prompt: &str) -> String {
        let turns = strip_start_tokens(prompt);
        if turns == prompt.trim_start() { prompt.to_owned() } else { [&self.start, turns].concat() }
    }

    /// Returns the header without its last whitespace, which the policy may have written.
    fn bare_header(&self) -> &str {
        self.header.trim_end()
    }

    /// Splits the text between two headers into the answer, and the turns of users and tools that follow it.
    fn split_answer<'t>(&self, piece: &'t str) -> (&'t str, &'t str) {
        // the next header may begin with the answer's end
        let end = [piece, &self.header].concat().find(self.ending.trim()).unwrap_or(0);
        piece.split_at(end.min(piece.len()))
    }

    /// Removes the template's ending from a response, or else the token at which the policy has stopped.
    fn strip_ending<'t>(&self, response: &'t str) -> &'t str {
        let mut endings = [&self.ending, self.ending.trim()].into_iter().filter(|ending| !ending.is_empty());
        endings.find_map(|ending| response.strip_suffix(ending)).unwrap_or_else(|| strip_response_end(response))
    }

    fn last_turn(&self, answer: &str) -> String {
        let [open, close] = self.reasoning_tags;
        let has_reasoning = answer.trim_start().starts_with(open) || answer.contains(close);
        let (reasoning, answer) = match answer.strip_prefix(&self.empty_reasoning) {
            None if has_reasoning => ("", answer),
            after_block => (self.empty_reasoning.as_str(), after_block.unwrap_or(answer)),
        };
        // the block's own line breaks replace those of the answer
        let answer = if reasoning.is_empty() { answer } else { answer.trim_start_matches('\n') };
        [reasoning, if self.trims { answer.trim_matches(is_space) } else { answer }, &self.ending].concat()
    }
}

/// Returns the start and the tags of the empty reasoning that follows a header. GLM's is only the closing tag.
fn find_reasoning(between: &str) -> Option<(usize, [&'static str; 2])> {
    let starts = ALL_REASONING_TAGS
        .into_iter()
        .filter_map(|[open, close]| Some((between.find(open).or(between.find(close))?, [open, close])));
    // gpt-oss's closing tag is its whole header
    starts.filter(|(start, _)| *start > 0).min()
}

/// Returns the text after the question of a prompt; `None` if the template ignores `add_generation_prompt`.
fn find_prompt_end(template: &ChatTemplate, question: &Value) -> Option<String> {
    let messages = slice::from_ref(question);
    let variables = Map::from_iter([("add_generation_prompt".to_owned(), Value::Bool(true))]);
    let prompt = template.render_with(messages, &variables).ok()?;
    if template.render(messages).is_ok_and(|closed| closed == prompt) {
        return None;
    }
    let (_, end) = prompt.split_once(QUESTION)?;
    (!end.trim().is_empty()).then(|| end.to_owned())
}
