//! Formats of the log that escape control characters. Messages and fields quote users' text, which must neither control
//! a terminal nor start a line of its own.

use std::fmt;

use tracing::{Event, Subscriber};
use tracing_subscriber::field::RecordFields;
use tracing_subscriber::fmt::format::{DefaultFields, Writer};
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields};
use tracing_subscriber::registry::LookupSpan;

use crate::terminal::{visible, visible_lines};

/// Escapes the message and the fields of events and spans. The rest of a line keeps its colours.
pub(super) struct EscapedFields;

/// Escapes the whole lines of a format without colours. A line of JSON keeps its meaning.
pub(super) struct EscapedLines<F>(pub(super) F);

impl<'w> FormatFields<'w> for EscapedFields {
    fn format_fields<R: RecordFields>(&self, mut writer: Writer<'w>, fields: R) -> fmt::Result {
        let mut text = String::new();
        DefaultFields::new().format_fields(Writer::new(&mut text), fields)?;
        writer.write_str(&visible(&text))
    }
}

impl<S, N, F> FormatEvent<S, N> for EscapedLines<F>
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
    F: FormatEvent<S, N>,
{
    fn format_event(&self, context: &FmtContext<'_, S, N>, mut writer: Writer<'_>, event: &Event<'_>) -> fmt::Result {
        let mut line = String::new();
        self.0.format_event(context, Writer::new(&mut line), event)?;
        writer.write_str(&visible_lines(&line))
    }
}
