//! Renders Jinja templates as Python's Jinja renders them in transformers. The crate does no I/O.
//!
//! minijinja runs the templates, but it prints and compares values as Rust does. So a template is rewritten before it
//! is compiled, and its operators become calls of functions that behave like Python (docs/design/formats.md):
//!
//! ```text
//! source --normalize--> source --parse--> syntax tree --translate--> source --compile--> Template
//! ```
//!
//! - A construct that would render differently than in Python is refused with a [`CompileError`].
//! - Templates can call `raise_exception` and `strftime_now`, as in transformers. The date is fixed ([`Date`]).
//! - Templates come with checkpoints, so they may be wrong or hostile. Their time, memory and stack are limited.

mod args;
mod builtins;
mod date;
mod environment;
mod error;
mod filter;
mod function;
mod limits;
mod method;
mod number;
mod operator;
mod percent;
mod predicate;
mod source;
mod strings;
mod template;
mod translate;
mod value;

pub use date::Date;
pub use error::{CompileError, RenderError};
pub use strings::is_space;
pub use template::{CompileOptions, Template};
