//! Compiles a template once, and renders it with different variables.

use std::cell::Cell;
use std::collections::HashSet;
use std::thread;

use minijinja::machinery::{self, Token};
use minijinja::syntax::SyntaxConfig;
use minijinja::value::Serde;
use minijinja::{Environment, UndefinedBehavior, Value};
use serde::Serialize;
use serde_json::{Map, Value as Json};

use crate::date::Date;
use crate::error::{CompileError, RenderError};
use crate::{environment, source, translate};

/// The name of the template in minijinja's error messages.
const TEMPLATE_NAME: &str = "chat";

/// Maximum size of a template. Published ones have up to 30,000 bytes.
const MAX_SOURCE_BYTES: usize = 1 << 17;
/// Maximum stack in bytes that one byte of a template needs during compilation.
const STACK_PER_SOURCE_BYTE: usize = 2048;
/// The steps in which most templates render a short conversation.
const FIRST_STEP_LIMIT: u64 = 1000;

/// A compiled template. Threads can share it.
pub struct Template {
    env: Environment<'static>,
    literals: String,
    variable_names: HashSet<String>,
}

/// The values and names that a template can read.
#[derive(Debug, Clone, Default)]
pub struct CompileOptions {
    /// Variables that have the same value in every render.
    pub globals: Map<String, Json>,
    /// Names of the variables that will be passed to [`Template::render`].
    pub variable_names: Vec<String>,
    /// The date that `strftime_now` formats.
    pub date: Date,
}

// === impl Template ===

impl Template {
    /// Compiles a template.
    ///
    /// # Errors
    /// If the source is too large, is not valid Jinja, or uses a construct that would behave differently than in
    /// Python.
    pub fn compile(source: &str, options: &CompileOptions) -> Result<Self, CompileError> {
        if source.len() > MAX_SOURCE_BYTES {
            return Err(CompileError(format!("{} bytes exceed the limit of {MAX_SOURCE_BYTES}", source.len())));
        }
        let source = source::normalize(source).map_err(CompileError)?;

        let mut env = environment::new(options.date);
        for (name, value) in &options.globals {
            env.add_global(name.clone(), Value::from(Serde(value)));
        }

        let caller_variables: Vec<String> = options.globals.keys().chain(&options.variable_names).cloned().collect();
        run_on_large_stack(|| add_translated(&mut env, &source, &caller_variables))?;

        Ok(Self { env, literals: collect_literals(&source), variable_names: collect_variable_names(&source) })
    }

    /// Makes it an error to print an undefined value, such as a mistyped attribute.
    #[must_use]
    pub fn with_strict_output(mut self) -> Self {
        self.env.set_undefined_behavior(UndefinedBehavior::SemiStrict);
        self
    }

    /// Returns the variables that the template reads without setting them, sorted. Globals and functions are not listed.
    pub fn free_variables(&self) -> Vec<String> {
        let Ok(template) = self.env.get_template(TEMPLATE_NAME) else { return Vec::new() };
        let is_free = |name: &String| self.has_variable(name) && self.env.globals().all(|(global, _)| global != name);
        let mut names: Vec<_> = template.undeclared_variables(false).into_iter().filter(is_free).collect();
        names.sort_unstable();
        names
    }

    /// Renders the template. `variables` must serialize to a map from names to values.
    ///
    /// # Errors
    /// If the template calls `raise_exception`, fails, or exceeds its limits.
    pub fn render(&self, variables: &impl Serialize) -> Result<String, RenderError> {
        let variables = Value::from(Serde(variables));
        let template = self.env.get_template(TEMPLATE_NAME).map_err(RenderError::from_engine)?;
        template.render(variables).map_err(RenderError::from_engine)
    }

    /// Does the same for one of many renders that share a budget of steps. It is 0 afterwards if it was too small.
    ///
    /// # Errors
    /// Those of [`Self::render`].
    pub fn render_within(&self, variables: &impl Serialize, budget: &Cell<u64>) -> Result<String, RenderError> {
        let variables = Value::from(Serde(variables));
        let mut env = self.env.clone();
        // a render that fails does not tell its steps, so each attempt pays for its limit
        let mut limit = FIRST_STEP_LIMIT;
        loop {
            limit = limit.min(budget.get());
            budget.set(budget.get() - limit);
            env.set_fuel(Some(limit));
            match env.get_template(TEMPLATE_NAME).and_then(|template| template.render(variables.clone())) {
                Err(error) if error.kind() == minijinja::ErrorKind::OutOfFuel && budget.get() > 0 => limit *= 4,
                result => return result.map_err(RenderError::from_engine),
            }
        }
    }

    /// Returns the text outside of tags and the string literals, separated by NUL. transformers searches them for
    /// tokens (`_get_template_literal_text`).
    pub fn literals(&self) -> &str {
        &self.literals
    }

    /// Returns the names of all variables, sorted. They include those that the template sets itself.
    pub fn variable_names(&self) -> Vec<&str> {
        let mut names: Vec<_> = self.variable_names.iter().map(String::as_str).collect();
        names.sort_unstable();
        names
    }

    /// True if the template has a variable of this name. If not, passing one has no effect.
    pub fn has_variable(&self, name: &str) -> bool {
        self.variable_names.contains(name)
    }
}

/// Parses a template, translates it, and adds the translation to the environment.
fn add_translated(
    env: &mut Environment<'static>,
    source: &str,
    caller_variables: &[String],
) -> Result<(), CompileError> {
    let tree = machinery::parse(source, TEMPLATE_NAME, transformers_syntax()?).map_err(CompileError::from_engine)?;
    let translation = translate::translate(&tree, caller_variables).map_err(CompileError)?;

    // the parser has already trimmed whitespace, so none may be removed from the translation
    let verbatim = SyntaxConfig::builder().keep_trailing_newline(true).build();
    env.set_syntax(verbatim.map_err(CompileError::from_engine)?);
    env.add_template_owned(TEMPLATE_NAME, translation).map_err(CompileError::from_engine)
}

/// Runs a compilation with a stack that the longest template cannot exhaust, because the parser recurses on some nested
/// expressions without a limit. The stack takes address space, not memory.
fn run_on_large_stack(compile: impl FnOnce() -> Result<(), CompileError> + Send) -> Result<(), CompileError> {
    thread::scope(|scope| {
        let compiler = thread::Builder::new()
            .stack_size(MAX_SOURCE_BYTES * STACK_PER_SOURCE_BYTE)
            .spawn_scoped(scope, compile)
            .map_err(|error| CompileError(format!("cannot start a thread to compile it: {error}")))?;
        compiler.join().unwrap_or_else(|_| Err(CompileError("the compiler panicked".to_owned())))
    })
}

/// Returns the whitespace settings with which transformers configures Jinja.
fn transformers_syntax() -> Result<SyntaxConfig, CompileError> {
    SyntaxConfig::builder().trim_blocks(true).lstrip_blocks(true).build().map_err(CompileError::from_engine)
}

fn collect_literals(source: &str) -> String {
    let tokens = machinery::tokenize(source, false, transformers_syntax().unwrap_or_default()).map_while(Result::ok);
    let literals = tokens.filter_map(|(token, _)| match token {
        Token::TemplateData(text) | Token::Str(text) => Some(text.to_owned()),
        Token::String(text) => Some(text.into_string()),
        _ => None,
    });
    literals.collect::<Vec<_>>().join("\0")
}

/// Returns the identifiers of a template, without those of attributes and filters.
fn collect_variable_names(source: &str) -> HashSet<String> {
    let tokens = machinery::tokenize(source, false, transformers_syntax().unwrap_or_default()).map_while(Result::ok);

    let mut names = HashSet::new();
    let mut is_variable = true;
    for (token, _) in tokens {
        if is_variable && let Token::Ident(name) = token {
            names.insert(name.to_owned());
        }
        is_variable = !matches!(token, Token::Dot | Token::Pipe);
    }
    names
}

#[cfg(test)]
mod tests;
