//! The chat template. It renders messages to text, like `apply_chat_template` of transformers.
//!
//! A template is compiled once and then tried with a few conversations. If it fails for all of them, the encoder has a
//! warning. The trial also shows for which roles the template accepts content as a list of parts. minijinja runs the
//! template, with Python's semantics ([`crate::jinja`]; docs/design/formats.md). Templates come with checkpoints, so
//! they may be wrong or hostile. Fuel limits their time and memory, and the recursion limit their stack.

mod source;
mod translate;

use std::error::Error as _;
use std::fmt;
use std::str::FromStr;
use std::thread;

use jiff::civil;
use minijinja::machinery::{self, Token};
use minijinja::syntax::SyntaxConfig;
use minijinja::value::Serde;
use minijinja::{AutoEscape, Environment, ErrorKind, Value, context};
use serde_json::{Map, Value as Json, json};

use crate::config::Config;
use crate::input::Role;
use crate::{Error, ItemErrorKind, jinja};

/// Fuel for one render: about a second of work, or 640 MB. This is a thousand times the need of a long conversation.
const FUEL: u64 = 10_000_000;
const NAME: &str = "chat";
/// Maximum size of a template in bytes. Published ones have up to 30,000.
const MAX_TEMPLATE: usize = 1 << 17;
/// Maximum stack in bytes that one byte of a template needs during compilation.
const STACK_PER_BYTE: usize = 2048;
/// The fields that contain a message's reasoning, in order of precedence. Templates read the first.
const REASONING: [&str; 3] = ["reasoning_content", "thinking", "reasoning"];
/// Texts of the parts in the list with which a template is tried.
const PROBES: [&str; 2] = ["first-part", "second-part"];

/// A date in the Gregorian calendar, with the text form `2024-07-26`. This date is the default, because Llama's
/// templates fall back to it, so the published scores of their models were computed with it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Date(civil::Date);

pub(crate) struct Template {
    env: Environment<'static>,
    /// The template's own text and its string literals, separated by NUL.
    literals: String,
    /// The error, if the template failed for all trial conversations.
    failure: Option<String>,
    /// The roles for which the template accepts content as a list of parts.
    parts: Vec<Role>,
}

/// The message of a call of `raise_exception`.
#[derive(Debug)]
struct Raised(String);

// === impl Date ===

impl Default for Date {
    fn default() -> Self {
        Self(civil::date(2024, 7, 26))
    }
}

impl FromStr for Date {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let date = civil::Date::strptime("%Y-%m-%d", text);
        date.map(Self).map_err(|_| format!("not a date such as 2024-07-26: {text:?}"))
    }
}

impl fmt::Display for Date {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl Date {
    /// Formats midnight of this date like Python's `strftime`.
    fn format(self, format: &str) -> Result<String, minijinja::Error> {
        let day = self.0.at(0, 0, 0, 0);
        jiff::fmt::strtime::format(format, day)
            .map_err(|error| minijinja::Error::new(ErrorKind::InvalidOperation, format!("strftime_now: {error}")))
    }
}

// === impl Raised ===

impl fmt::Display for Raised {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for Raised {}

// === impl Template ===

impl Template {
    /// Compiles the template of a model; `None` if it has none.
    pub(crate) fn new(config: &Config, date: Date) -> Result<Option<Self>, Error> {
        let Some((text, source)) = &config.template else { return Ok(None) };
        let wrong = |message: String| Error::Template { file: source.file, message };
        if text.len() > MAX_TEMPLATE {
            return Err(wrong(format!("{} bytes exceed the limit of {MAX_TEMPLATE}", text.len())));
        }
        let named = config.named.iter().map(|(name, token)| (name.clone(), Value::from(token.content.as_str())));
        let given = [("add_generation_prompt", Value::from(false)), ("tools", ().into()), ("documents", ().into())];
        let variables: Vec<_> = given.map(|(name, value)| (name.to_owned(), value)).into_iter().chain(named).collect();
        let names: Vec<_> = variables.iter().map(|(name, _)| name.clone()).chain(["messages".to_owned()]).collect();
        let text = source::normalized(text).map_err(wrong)?;
        let mut env = engine(date);
        variables.into_iter().for_each(|(name, value)| env.add_global(name, value));
        compile(&mut env, &text, &names).map_err(wrong)?;
        let literals = literals(&text);
        let mut template = Self { env, literals, failure: None, parts: Vec::new() };
        template.failure = template.render_samples();
        template.parts = Role::ALL.into_iter().filter(|role| template.takes_parts(*role)).collect();
        Ok(Some(template))
    }

    /// Returns the error if the template failed for all trial conversations. It may still render others.
    pub(crate) fn failure(&self) -> Option<&str> {
        self.failure.as_deref()
    }

    /// True if the template accepts content of this role as a list of parts.
    pub(crate) fn reads_parts(&self, role: Role) -> bool {
        self.parts.contains(&role)
    }

    /// Returns the template's own text and its string literals. transformers searches them for tokens.
    pub(crate) fn literals(&self) -> &str {
        &self.literals
    }

    /// Renders a conversation to text.
    pub(crate) fn render(&self, messages: &[Json]) -> Result<String, ItemErrorKind> {
        let messages = Value::from(Serde(messages));
        let render = || self.env.get_template(NAME)?.render(context! { messages });
        render().map_err(|error| match raised(&error) {
            Some(message) => ItemErrorKind::Refused(message),
            None => ItemErrorKind::TemplateFailed(error.to_string()),
        })
    }

    /// Renders a few conversations. Returns the last error if all of them fail.
    fn render_samples(&self) -> Option<String> {
        let turn = |role: &str, text: &str| json!({"role": role, "content": text});
        let (user, assistant) = (turn("user", "What is 2 + 2?"), turn("assistant", "4"));
        let trials = [
            vec![turn("system", "Be brief."), user.clone(), assistant.clone()],
            vec![user.clone(), assistant.clone(), user.clone(), assistant.clone()],
            vec![user, assistant],
        ];
        let mut last = None;
        for trial in trials {
            match self.render(&trial) {
                Ok(_) => return None,
                Err(ItemErrorKind::Refused(message) | ItemErrorKind::TemplateFailed(message)) => last = Some(message),
                Err(other) => last = Some(other.to_string()),
            }
        }
        last.map(|message| format!("it failed on the test conversations: {message}"))
    }

    /// True if the template renders the texts of a list of parts, and does not print the list itself.
    fn takes_parts(&self, role: Role) -> bool {
        let parts: Vec<Json> = PROBES.iter().map(|text| json!({"type": "text", "text": text})).collect();
        let listed = json!({"role": role.as_str(), "content": parts});
        let turns = match role {
            Role::System | Role::Developer => vec![listed, json!({"role": "user", "content": "a"})],
            Role::User => vec![listed],
            Role::Assistant | Role::Tool => vec![json!({"role": "user", "content": "a"}), listed],
        };
        let end = json!({"role": "assistant", "content": "b"});
        let turns: Vec<Json> = turns.into_iter().chain((role != Role::Assistant).then_some(end)).collect();
        let Ok(text) = self.render(&turns) else { return false };
        PROBES.iter().all(|probe| text.contains(probe)) && !text.contains("'type'") && !text.contains("\"type\"")
    }
}

/// Creates an engine with the functions that transformers provides to templates.
fn engine(date: Date) -> Environment<'static> {
    let mut env = Environment::empty();
    env.set_fuel(Some(FUEL));
    env.set_auto_escape_callback(|_| AutoEscape::None);
    jinja::install(&mut env);
    env.add_function("raise_exception", raise_exception);
    env.add_function("strftime_now", move |format: &str| date.format(format));
    env
}

/// Compiles a template. The parser recurses on some nested expressions without a limit, so it runs with a stack that
/// the longest template cannot exhaust. This reserves address space, not memory.
fn compile(env: &mut Environment<'static>, text: &str, given: &[String]) -> Result<(), String> {
    let mut compile = || {
        let syntax = syntax()?;
        let template = machinery::parse(text, NAME, syntax).map_err(|error| error.to_string())?;
        let text = translate::translated(&template, given)?;
        let exact = SyntaxConfig::builder().keep_trailing_newline(true).build();
        env.set_syntax(exact.map_err(|error| error.to_string())?);
        env.add_template_owned(NAME, text).map_err(|error| error.to_string())
    };
    thread::scope(|scope| {
        let worker = thread::Builder::new().stack_size(MAX_TEMPLATE * STACK_PER_BYTE);
        let worker = worker.spawn_scoped(scope, &mut compile);
        let worker = worker.map_err(|error| format!("cannot start a thread to compile it: {error}"))?;
        worker.join().unwrap_or_else(|_| Err("the compiler panicked".to_owned()))
    })
}

fn syntax() -> Result<SyntaxConfig, String> {
    let syntax = SyntaxConfig::builder().trim_blocks(true).lstrip_blocks(true).build();
    syntax.map_err(|error| error.to_string())
}

/// Returns a message as the template sees it. Its reasoning is available under all its names, as in transformers since
/// version 5.
pub(crate) fn message_value(mut fields: Map<String, Json>) -> Json {
    let reasoning = REASONING.iter().find_map(|name| fields.get(*name)).cloned();
    if let Some(reasoning) = reasoning {
        fields.insert(REASONING[0].to_owned(), reasoning.clone());
        if !fields.contains_key(REASONING[1]) {
            fields.shift_insert(0, REASONING[1].to_owned(), reasoning);
        }
    }
    Json::Object(fields)
}

/// Returns the text of a template and its string literals, separated by NUL (`_get_template_literal_text` of
/// transformers).
fn literals(template: &str) -> String {
    let tokens = machinery::tokenize(template, false, syntax().unwrap_or_default()).map_while(Result::ok);
    let texts = tokens.filter_map(|(token, _)| match token {
        Token::TemplateData(text) | Token::Str(text) => Some(text.to_owned()),
        Token::String(text) => Some(text.into_string()),
        _ => None,
    });
    texts.collect::<Vec<_>>().join("\0")
}

fn raise_exception(message: &Value) -> Result<Value, minijinja::Error> {
    let message = message.to_string();
    Err(minijinja::Error::new(ErrorKind::InvalidOperation, message.clone()).with_source(Raised(message)))
}

/// Returns the message of `raise_exception`, if that is the cause of the error. The engine may have wrapped it.
fn raised(error: &minijinja::Error) -> Option<String> {
    let mut source = error.source();
    while let Some(error) = source {
        if let Some(Raised(message)) = error.downcast_ref() {
            return Some(message.clone());
        }
        source = error.source();
    }
    None
}

#[cfg(test)]
mod tests;
