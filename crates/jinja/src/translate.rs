//! Translates the syntax tree of a Jinja template to the source of a minijinja template with the same output.
//!
//! Operators, loops and scopes that behave differently in minijinja are rewritten, with the filters and functions of
//! [`crate::environment`]. Constructs without an equivalent are refused by name.

mod expression;
mod statement;

use std::collections::HashSet;

use minijinja::machinery::Span;
use minijinja::machinery::ast::Stmt;

type Result<T = ()> = std::result::Result<T, String>;

/// Writes the translated template.
#[derive(Default)]
struct Translator {
    out: String,
    /// The current line. It follows the original, so that errors name the right line.
    line: u16,

    /// The enclosing loops, up to the enclosing macro.
    loops: Vec<LoopState>,
    /// Number of enclosing macros.
    macro_depth: usize,
    /// Number of enclosing loops and blocks that have their own scope.
    scope_depth: usize,
    /// Number of enclosing branches of `if`.
    branch_depth: usize,

    /// Names of the variables that the caller passes.
    caller_variables: Vec<String>,
    /// Names that were read or set outside of all scopes and macros.
    top_level_names: HashSet<String>,
    /// Names that were read inside of a scope or a macro.
    scoped_reads: HashSet<String>,
    /// Names that the enclosing macro reads.
    macro_reads: HashSet<String>,
}

/// The state of a loop while its body is written.
#[derive(Default)]
struct LoopState {
    /// Name of the innermost scope that is open inside the loop.
    open_scope: Option<&'static str>,
    /// Names that the body sets.
    assigned_names: HashSet<String>,
    /// Names that macros inside the loop read.
    macro_reads: HashSet<String>,
}

/// Translates a parsed template. `caller_variables` contains the names of the variables that the caller passes.
///
/// # Errors
/// The unsupported construct and its line.
pub(crate) fn translate(template: &Stmt<'_>, caller_variables: &[String]) -> Result<String> {
    let mut translator = Translator { line: 1, caller_variables: caller_variables.to_vec(), ..Translator::default() };
    translator.write_statement(template)?;
    Ok(translator.out)
}

/// Returns the error for a construct that cannot be translated.
fn unsupported<T>(span: Span, construct: &str) -> Result<T> {
    Err(format!("line {}: {construct} is not supported: it would behave differently than in Jinja", span.start_line))
}

// === impl Translator ===

impl Translator {
    fn push(&mut self, text: &str) {
        let line_ends = u16::try_from(text.matches('\n').count()).unwrap_or(u16::MAX);
        self.line = self.line.saturating_add(line_ends);
        self.out.push_str(text);
    }

    /// Writes the comma that precedes the item of a list with this index.
    fn push_comma_before(&mut self, index: usize) {
        if index > 0 {
            self.push(", ");
        }
    }

    /// Starts a tag, and continues on the line that it has in the original.
    fn open_tag(&mut self, tag: &str, span: Span) {
        self.push(tag);
        while self.line < span.start_line {
            self.push("\n");
        }
    }
}
