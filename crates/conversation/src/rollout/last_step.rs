//! Ends the last step of a solution. A process reward model reads nothing after its last step token.

use crate::special_tokens::strip_response_end;
use crate::{Content, Input, Message};

impl Input {
    /// Appends the token to each response that goes on after the last one of its conversation. Returns `None` if there
    /// is no such response.
    pub fn with_ended_steps(&self, token: &str) -> Option<Self> {
        let has_step = |messages: &[Message]| messages.iter().any(|message| message.text().contains(token));
        let is_open = |earlier: &[Message], response: &str| {
            let tail = response.rsplit_once(token).map(|(_, tail)| tail).or(has_step(earlier).then_some(response));
            tail.is_some_and(|tail| !strip_response_end(tail).trim().is_empty())
        };

        let content = match &self.content {
            Content::Messages(messages) => {
                let (last, earlier) = messages.split_last().filter(|(last, earlier)| is_open(earlier, last.text()))?;
                Content::Messages([earlier, &[last.clone().with_text([last.text(), token].concat())]].concat())
            }
            Content::Group { prompt, responses } if responses.iter().any(|response| is_open(prompt, response)) => {
                let end = |text: &String| if is_open(prompt, text) { [text, token].concat() } else { text.clone() };
                Content::Group { prompt: prompt.clone(), responses: responses.iter().map(end).collect() }
            }
            _ => return None,
        };
        Some(Self { guesses: self.guesses.clone(), start: self.start.clone(), ..self.with_content(content) })
    }
}
