//! Selects the chat template from a model's files, as transformers does.

use std::fmt;

use architecture::TrainerTemplate;
use serde_json::Value;

use super::{CHAT_TEMPLATE_FILE, Sources, TOKENIZER_CONFIG_FILE, invalid_config, invalid_file};
use crate::layout::JOINED_TEMPLATE;
use crate::{Error, Layout};

/// The origin of a template that is in no file.
const TRAINER_ORIGIN: &str = "the trainer's own";

/// The name of the template for conversations with tools, and its file.
const TOOL_USE: &str = "tool_use";
const TOOL_USE_FILE: &str = "additional_chat_templates/tool_use.jinja";

/// The text of the chat template, and its origin.
pub(crate) struct TemplateText {
    pub(crate) text: String,
    pub(crate) source: TemplateSource,
}

/// The origin of the chat template.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TemplateSource {
    /// Name of the file, without a folder, or a description of another origin.
    pub file: &'static str,
    /// Name of the template, if the file has several.
    pub name: Option<String>,
}

// === impl TemplateText ===

impl TemplateText {
    /// Returns the template in chat_template.jinja, or else the one in the field `chat_template` of
    /// tokenizer_config.json.
    pub(super) fn from_files(jinja_file: Option<&[u8]>, field: Option<Value>) -> Result<Option<Self>, Error> {
        if let Some(bytes) = jinja_file {
            let text =
                std::str::from_utf8(bytes).map_err(|error| invalid_file(CHAT_TEMPLATE_FILE, error.to_string()))?;
            return Ok(Some(Self::new(text.to_owned(), CHAT_TEMPLATE_FILE, None)));
        }

        let named_templates = match field {
            None | Some(Value::Null) => return Ok(None),
            Some(Value::String(text)) => return Ok(Some(Self::new(text, TOKENIZER_CONFIG_FILE, None))),
            Some(Value::Object(map)) => map.into_iter().collect(),
            Some(Value::Array(list)) => list.into_iter().map(parse_list_entry).collect::<Result<_, _>>()?,
            Some(_) => return Err(invalid_config("chat_template is neither a string nor a list")),
        };
        Self::select_default(named_templates).map(Some)
    }

    /// Returns the template named `tool_use`, from the same origin as the default one. A damaged one is an error only for
    /// conversations with tools.
    pub(super) fn for_tools(sources: &Sources, field: Option<&Value>) -> Option<Result<Self, Error>> {
        if sources.chat_template.is_some() {
            let text = String::from_utf8(sources.tool_template.clone()?);
            let text = text.map_err(|error| invalid_file(TOOL_USE_FILE, error.to_string()));
            return Some(text.map(|text| Self::new(text, TOOL_USE_FILE, None)));
        }

        let template = match field? {
            Value::Array(list) => &list.iter().rfind(|entry| entry["name"] == TOOL_USE)?["template"],
            by_name => by_name.get(TOOL_USE)?,
        };
        let text = template.as_str().ok_or_else(|| invalid_config("the chat template named tool_use is not a string"));
        Some(text.map(|text| Self::new(text.to_owned(), TOKENIZER_CONFIG_FILE, Some(TOOL_USE.to_owned()))))
    }

    pub(super) fn from_trainer(template: &TrainerTemplate) -> Self {
        Self::new(template.text.to_owned(), TRAINER_ORIGIN, Some(template.name.to_owned()))
    }

    pub(super) fn of_training(text: &str) -> Self {
        Self::new(text.to_owned(), TRAINER_ORIGIN, None)
    }

    /// Returns the template of a layout that writes all messages as one text.
    pub(super) fn of_layout(layout: Layout) -> Option<Self> {
        match layout {
            Layout::Joined => Some(Self::new(JOINED_TEMPLATE.to_owned(), "encoder_input", None)),
            Layout::JoinedWithEos => Some(Self::new(JOINED_TEMPLATE.to_owned(), TRAINER_ORIGIN, None)),
            Layout::Template | Layout::Pair | Layout::ExplicitPair | Layout::Response => None,
        }
    }

    /// Returns the template that is named `default`.
    fn select_default(named_templates: Vec<(String, Value)>) -> Result<Self, Error> {
        let names = named_templates.iter().map(|(name, _)| name.as_str()).collect::<Vec<_>>().join(", ");

        // the last one takes precedence, as in a Python dict
        match named_templates.into_iter().rfind(|(name, _)| name == "default") {
            Some((name, Value::String(text))) => Ok(Self::new(text, TOKENIZER_CONFIG_FILE, Some(name))),
            Some(_) => Err(invalid_config("the chat template named default is not a string")),
            None => Err(Error::NoDefaultTemplate { file: TOKENIZER_CONFIG_FILE, names }),
        }
    }

    fn new(text: String, file: &'static str, name: Option<String>) -> Self {
        Self { text, source: TemplateSource { file, name } }
    }
}

/// Parses `{"name": ..., "template": ...}`.
fn parse_list_entry(mut entry: Value) -> Result<(String, Value), Error> {
    match (entry.get("name").and_then(Value::as_str), entry.get("template")) {
        (Some(name), Some(_)) => Ok((name.to_owned(), entry["template"].take())),
        _ => Err(invalid_config("an entry of chat_template has no name or no template")),
    }
}

// === impl TemplateSource ===

impl TemplateSource {
    /// Returns true if the template is part of the model's trainer, and not of its files.
    pub fn is_from_trainer(&self) -> bool {
        self.file == TRAINER_ORIGIN
    }
}

impl fmt::Display for TemplateSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.name {
            Some(name) => write!(f, "{} (template {name})", self.file),
            None => f.write_str(self.file),
        }
    }
}
