//! Reads the prompts and responses of requests that have no rows, by the rules of rows.

use serde_json::Value;

use super::column::row_error;
use super::copies::check_copies;
use super::response::{PlainResponse, Response};
use super::row_prompt::RowPrompt;
use crate::rendered::{SplitText, complete_cut_prompt, split_text};
use crate::special_tokens::strip_turn_end;
use crate::{Content, Guess, Input, ItemError, Message, PolicyFormat, ReadOptions, Role};

const PROMPT: &str = "prompt";

impl Input {
    /// Reads a conversation of messages. A named policy's markup is removed from them.
    pub fn from_messages(messages: Vec<Message>, options: ReadOptions) -> Self {
        RowPrompt::new(Vec::new(), options).conversation(messages)
    }

    /// Reads a prompt, which is messages or a text, and its response.
    ///
    /// # Errors
    /// If the messages are invalid, or the text has another template than the declared one.
    pub fn from_response(prompt: Value, response: String, options: ReadOptions) -> Result<Self, ItemError> {
        Ok(RowPrompt::parse(PROMPT, prompt, options)?.input(Response::generated(response)))
    }

    /// Reads a text of prompt and response. `prompt` is the whole prompt, if the trainer has also sent it apart.
    ///
    /// # Errors
    /// If the start of the response cannot be found, or the text has another template than the declared one.
    pub fn from_rendered(text: &str, prompt: Option<&str>, options: ReadOptions) -> Result<Self, ItemError> {
        let split = split_text(text, prompt, options.format);
        if split.is_err()
            && let Some(prompt) = complete_cut_prompt(text, options.format)
        {
            return Self::from_response(prompt.into(), String::new(), options);
        }

        let SplitText { prompt, response, is_certain } = split?;
        let mut input = Self::from_response(prompt.into(), response.to_owned(), options)?;
        // an episode has the same turns, wherever its prompt ends
        let is_episode = matches!(input.content, Content::Messages(_))
            && (options.format.has_turns || !options.format.is_declared());
        if !is_certain && is_episode {
            input.start.messages = None;
        } else if !is_certain {
            input.add_guesses(Guess::ResponseStart.into());
        }
        Ok(input)
    }

    /// Reads the turns of a text that is scored as it is; `None` for other inputs, and if it has no known template.
    pub fn parse_text(&self, options: ReadOptions) -> Option<Self> {
        let Content::Text(text) = &self.content else { return None };
        let prompt = self.start.prompt_bytes.and_then(|bytes| text.get(..bytes));
        // the text may have the reward model's template instead of the policy's
        let parsed = Self::from_rendered(text, prompt, options);
        parsed.or_else(|_| Self::from_rendered(text, prompt, ReadOptions::default())).ok()
    }

    /// Reads a prompt and its responses as a group.
    ///
    /// # Errors
    /// Those of [`Self::from_response`], or if a response has the turns that the format declares.
    pub fn from_texts(prompt: String, responses: Vec<String>, options: ReadOptions) -> Result<Self, ItemError> {
        read_group(prompt.len(), &RowPrompt::parse(PROMPT, prompt.into(), options.with_whole_responses())?, responses)
    }

    /// Reads a query and its documents as a group.
    ///
    /// # Errors
    /// Those of [`Self::from_texts`].
    pub fn from_documents(query: String, documents: Vec<String>, options: ReadOptions) -> Result<Self, ItemError> {
        let query_bytes = query.len();
        let query = RowPrompt::parse_query(PROMPT, query.into(), options.with_whole_responses())?;
        let mut group = read_group(query_bytes, &query, documents)?;
        group.start.is_pair = true;
        Ok(group)
    }

    /// Reads the responses to messages as a group.
    ///
    /// # Errors
    /// If a response has the turns that the format declares.
    pub fn from_responses(
        prompt: Vec<Message>,
        responses: Vec<String>,
        options: ReadOptions,
    ) -> Result<Self, ItemError> {
        let prefill_bytes = prompt.last().filter(|last| last.role() == Role::Assistant).map_or(0, Message::bytes);
        read_group(prefill_bytes, &RowPrompt::new(prompt, options.with_whole_responses()), responses)
    }
}

/// Returns the whole prompt and the response of a text; `None` if the response cannot be found.
pub fn split_rollout<'t>(text: &'t str, prompt: Option<&'t str>) -> Option<(&'t str, &'t str)> {
    let SplitText { prompt, response, .. } = split_text(text, prompt, PolicyFormat::default()).ok()?;
    Some((prompt, response))
}

/// Returns the response in a text of prompt and response, without its end token; `None` if it cannot be found.
pub fn find_response<'t>(text: &'t str, prompt: &'t str) -> Option<&'t str> {
    Some(strip_turn_end(split_rollout(text, Some(prompt))?.1))
}

fn read_group(rendered_bytes: usize, prompt: &RowPrompt, responses: Vec<String>) -> Result<Input, ItemError> {
    let copies = responses.iter().filter(|response| prompt.is_copied_for(response)).count();
    check_copies(copies, rendered_bytes, responses.iter().map(String::len).sum())?;

    if let Some(index) = responses.iter().position(|response| prompt.episode(response).is_some()) {
        return Err(row_error(format!(
            "response {index} has several turns, or reasoning that needs a field: send its conversation as messages"
        )));
    }
    Ok(prompt.group(responses.into_iter().map(PlainResponse::Generated).collect()))
}
