//! The chat template. It renders messages to text, like `apply_chat_template` of transformers.
//!
//! A template is compiled once and then probed with a few conversations. If it fails for all of them, the encoder has a
//! warning. The probes also show for which roles the template accepts content as a list of parts.

mod pair_roles;

use conversation::{ItemErrorKind, REASONING_FIELDS, Role};
use jinja::{CompileOptions, Date, RenderError, Template};
use serde::Serialize;
use serde_json::{Map, Value, json};

use self::pair_roles::PairRoles;
use crate::Error;
use crate::config::{Config, TemplateText};

/// Texts of the parts in the list with which a template is probed.
const PROBE_PARTS: [&str; 2] = ["first-part", "second-part"];

/// The compiled chat template of a model, with the results of its probes.
pub(crate) struct ChatTemplate {
    template: Template,
    /// The error, if the template failed for all probe conversations.
    failure: Option<String>,
    /// The roles for which the template accepts content as a list of parts.
    roles_with_parts: Vec<Role>,
    /// True if the template leaves out content that is a string, as that of Llama Guard 3 1B does.
    drops_strings: bool,
    /// The roles that replace user and assistant, for the template of a reranker.
    pair_roles: Option<PairRoles>,
}

/// The variables that differ between renders.
#[derive(Serialize)]
struct RenderVariables<'a> {
    messages: &'a [Value],
    #[serde(flatten)]
    others: &'a Map<String, Value>,
}

// === impl ChatTemplate ===

impl ChatTemplate {
    /// Compiles the template of a model; `None` if it has none.
    pub(crate) fn new(config: &Config, date: Date) -> Result<Option<Self>, Error> {
        config.template.as_ref().map(|template| Self::compile(template, config, date)).transpose()
    }

    /// Compiles one of the templates of a model.
    pub(crate) fn compile(template: &TemplateText, config: &Config, date: Date) -> Result<Self, Error> {
        let TemplateText { text, source } = template;
        let options = CompileOptions { globals: globals(config), variable_names: vec!["messages".to_owned()], date };
        let template = Template::compile(text, &options)
            .map_err(|error| Error::Template { file: source.file, message: error.to_string() })?;

        let pair_roles = PairRoles::detect(&template, text, config);
        if pair_roles.is_some() {
            return Ok(Self {
                template,
                failure: None,
                roles_with_parts: Vec::new(),
                drops_strings: false,
                pair_roles,
            });
        }

        let failure = probe_conversations(&template);
        let roles_with_parts = Role::ALL.into_iter().filter(|role| probe_parts(&template, *role)).collect();
        let drops_strings = probe_string(&template);
        Ok(Self { template, failure, roles_with_parts, drops_strings, pair_roles })
    }

    /// Returns the roles of a reranker, if the template gets them.
    pub(crate) fn pair_roles(&self) -> Option<&PairRoles> {
        self.pair_roles.as_ref()
    }

    /// Returns the error if the template failed for all probe conversations. It may still render others.
    pub(crate) fn failure(&self) -> Option<&str> {
        self.failure.as_deref()
    }

    /// True if the template accepts content of this role as a list of parts.
    pub(crate) fn reads_parts(&self, role: Role) -> bool {
        self.roles_with_parts.contains(&role)
    }

    /// True if the template shows content of this role only as a list of parts.
    pub(crate) fn needs_parts(&self, role: Role) -> bool {
        self.drops_strings && self.reads_parts(role)
    }

    /// Returns the template's own text and its string literals. transformers searches them for tokens.
    pub(crate) fn literals(&self) -> &str {
        self.template.literals()
    }

    /// True if the template has a variable of this name.
    pub(crate) fn has_variable(&self, name: &str) -> bool {
        self.template.has_variable(name)
    }

    /// Returns the joined texts of a few conversations without tools; `None` if the template renders none of them.
    pub(crate) fn render_samples(&self) -> Option<String> {
        let text: String = sample_conversations().iter().filter_map(|messages| self.render(messages).ok()).collect();
        if text.is_empty() { None } else { Some(text) }
    }

    /// Renders a conversation to text.
    pub(crate) fn render(&self, messages: &[Value]) -> Result<String, ItemErrorKind> {
        self.render_with(messages, &Map::new())
    }

    /// Renders a conversation with further variables, which take precedence over the global ones.
    pub(crate) fn render_with(&self, messages: &[Value], others: &Map<String, Value>) -> Result<String, ItemErrorKind> {
        let pair = self.pair_roles.as_ref().map(|roles| roles.convert(messages)).transpose()?;
        let messages = pair.as_deref().unwrap_or(messages);
        self.template.render(&RenderVariables { messages, others }).map_err(|error| match error {
            RenderError::Raised(message) => ItemErrorKind::Refused(message),
            RenderError::Failed(message) => ItemErrorKind::TemplateFailed(message),
        })
    }
}

/// Returns the variables that transformers passes besides the messages.
fn globals(config: &Config) -> Map<String, Value> {
    let mut globals = Map::new();
    globals.insert("add_generation_prompt".to_owned(), Value::Bool(false));
    globals.insert("tools".to_owned(), Value::Null);
    globals.insert("documents".to_owned(), Value::Null);
    for (name, token) in &config.special_tokens.named {
        globals.insert(name.clone(), token.content.as_str().into());
    }
    if let Some(settings) = &config.cross_encoder {
        globals.extend(settings.template_variables.clone());
    }
    globals
}

fn sample_conversations() -> [Vec<Value>; 3] {
    let system = json!({"role": "system", "content": "Be brief."});
    let user = json!({"role": "user", "content": "What is 2 + 2?"});
    let assistant = json!({"role": "assistant", "content": "4"});
    [
        vec![system, user.clone(), assistant.clone()],
        vec![user.clone(), assistant.clone(), user.clone(), assistant.clone()],
        vec![user, assistant],
    ]
}

/// Renders a few conversations. Returns the last error if all of them fail.
fn probe_conversations(template: &Template) -> Option<String> {
    let mut last_error = None;
    for messages in &sample_conversations() {
        match template.render(&RenderVariables { messages, others: &Map::new() }) {
            Ok(_) => return None,
            Err(error) => last_error = Some(error),
        }
    }
    last_error.map(|error| format!("it failed on the test conversations: {error}"))
}

/// True if the template renders a conversation without the text of its user.
fn probe_string(template: &Template) -> bool {
    let [probe, _] = PROBE_PARTS;
    let messages = [json!({"role": "user", "content": probe}), json!({"role": "assistant", "content": "b"})];
    let text = template.render(&RenderVariables { messages: &messages, others: &Map::new() });
    text.is_ok_and(|text| !text.contains(probe))
}

/// True if the template renders the texts of a list of parts, and does not print the list itself.
fn probe_parts(template: &Template, role: Role) -> bool {
    let parts = PROBE_PARTS.map(|text| json!({"type": "text", "text": text}));
    let probe = json!({"role": role.as_str(), "content": parts});
    let user = json!({"role": "user", "content": "a"});
    let assistant = json!({"role": "assistant", "content": "b"});
    let messages = match role {
        Role::System | Role::Developer => vec![probe, user, assistant],
        Role::User => vec![probe, assistant],
        Role::Assistant => vec![user, probe],
        Role::Tool => vec![user, probe, assistant],
    };

    let Ok(text) = template.render(&RenderVariables { messages: &messages, others: &Map::new() }) else { return false };
    let prints_list = text.contains("'type'") || text.contains("\"type\"");
    PROBE_PARTS.iter().all(|part| text.contains(part)) && !prints_list
}

/// Returns a message as the template sees it. Its reasoning is available under all its names, as in transformers since
/// version 5.
pub(crate) fn message_value(mut fields: Map<String, Value>) -> Value {
    let reasoning = REASONING_FIELDS.iter().find_map(|name| fields.get(*name)).cloned();
    if let Some(reasoning) = reasoning {
        let [reasoning_content, thinking, _] = REASONING_FIELDS;
        fields.insert(reasoning_content.to_owned(), reasoning.clone());
        if !fields.contains_key(thinking) {
            fields.shift_insert(0, thinking.to_owned(), reasoning);
        }
    }
    Value::Object(fields)
}

#[cfg(test)]
mod tests;
