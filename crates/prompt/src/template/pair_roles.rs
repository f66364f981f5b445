//! Gives the template of a reranker the roles `query` and `document`, as sentence-transformers and vLLM do.

use conversation::{ItemErrorKind, PAIR_ROLES};
use jinja::Template;
use serde::Serialize;
use serde_json::{Map, Value, json};

use super::RenderVariables;
use crate::Layout;
use crate::config::{Config, ContentFormat};

const CHAT_ROLES: [&str; 2] = ["user", "assistant"];
const FORMATS: [ContentFormat; 2] = [ContentFormat::Flat, ContentFormat::Structured];

/// The way in which a template gets a pair. It is hashed into fingerprints.
#[derive(Serialize)]
pub(crate) struct PairRoles {
    format: ContentFormat,
    /// The system message of conversations that have none.
    prompt: Option<String>,
    /// True if truncation keeps the tokens that the template writes after the document.
    pub(crate) keeps_suffix: bool,
}

// === impl PairRoles ===

impl PairRoles {
    /// Returns the roles if a template renders them, and was written for them or saved by sentence-transformers.
    pub(super) fn detect(template: &Template, text: &str, config: &Config) -> Option<Self> {
        if !config.may_be_reranker || config.layout != Layout::Template {
            return None;
        }
        let settings = config.cross_encoder.as_ref();
        let saved = settings.filter(|settings| !settings.has_other_template);

        let names = |role: &str| text.contains(&format!("'{role}'")) || text.contains(&format!("\"{role}\""));
        let names_only_pair_roles = PAIR_ROLES.into_iter().any(names) && !CHAT_ROLES.into_iter().any(names);
        let renders_chats = FORMATS.into_iter().any(|format| renders_both_texts(template, CHAT_ROLES, format));
        if saved.is_none() && renders_chats && !names_only_pair_roles {
            return None;
        }

        let mut formats = saved.and_then(|settings| settings.content_format).into_iter().chain(FORMATS);
        Some(Self {
            format: formats.find(|format| renders_both_texts(template, PAIR_ROLES, *format))?,
            prompt: settings.and_then(|settings| settings.prompt.clone()),
            keeps_suffix: settings.is_none_or(|settings| !settings.truncates_suffix),
        })
    }

    /// Converts a prompt and its response. Longer conversations are refused, because such templates pick one message of
    /// each role.
    pub(super) fn convert(&self, messages: &[Value]) -> Result<Vec<Value>, ItemErrorKind> {
        let roles: Vec<_> = messages.iter().map(|message| message["role"].as_str().unwrap_or_default()).collect();
        let (instruction, pair) = match roles[..] {
            ["user", "assistant"] => (self.prompt.as_deref(), messages),
            ["system" | "developer", "user", "assistant"] => (messages[0]["content"].as_str(), &messages[1..]),
            _ => {
                let reason = "it reads a query and a document: give one prompt and one response, with or without a \
                              system message";
                return Err(ItemErrorKind::Refused(reason.to_owned()));
            }
        };

        let mut converted = Vec::from_iter(instruction.map(|text| message("system", text, self.format)));
        for (role, original) in PAIR_ROLES.into_iter().zip(pair) {
            converted.push(message(role, original["content"].as_str().unwrap_or_default(), self.format));
        }
        Ok(converted)
    }
}

fn message(role: &str, text: &str, format: ContentFormat) -> Value {
    match format {
        ContentFormat::Flat => json!({"role": role, "content": text}),
        ContentFormat::Structured => json!({"role": role, "content": [{"type": "text", "text": text}]}),
    }
}

/// Returns true if the output of a template changes with the text of each role.
fn renders_both_texts(template: &Template, roles: [&str; 2], format: ContentFormat) -> bool {
    let render = |first, second| {
        let messages =
            [message("system", "rank", format), message(roles[0], first, format), message(roles[1], second, format)];
        // some templates need a system message, and others refuse one
        let without_system = template.render(&RenderVariables { messages: &messages[1..], others: &Map::new() });
        without_system.or_else(|_| template.render(&RenderVariables { messages: &messages, others: &Map::new() })).ok()
    };

    let original = render("one", "two");
    original != render("six", "two") && original != render("one", "six")
}
