//! Findings of a check: a line with a severity and, for problems, a hint.

use std::fmt;

use serde::Serialize;

/// The result of one check.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(super) struct Finding {
    #[serde(rename = "mark")]
    pub(super) severity: Severity,
    pub(super) text: String,
    /// The next step, with a link to the documentation.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(super) hint: String,
}

/// The severity of a finding.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Severity {
    Ok,
    Warning,
    #[serde(rename = "wrong")]
    Error,
}

/// The findings about one part of the deployment.
#[derive(Debug, Serialize)]
pub(super) struct Section {
    #[serde(rename = "about")]
    pub(super) title: &'static str,
    pub(super) findings: Vec<Finding>,
}

/// Maximum number of `ok` findings that the text output shows for a section.
const MAX_OK_SHOWN: usize = 12;

// === impl Finding ===

impl Finding {
    /// A check that passed.
    pub(super) fn ok(text: impl Into<String>) -> Self {
        Self { severity: Severity::Ok, text: text.into(), hint: String::new() }
    }

    /// A model without replicas that is as its operator wants it.
    pub(super) fn asleep(subject: &str) -> Self {
        Self::ok(format!("{subject} is asleep: calls wait until `assay models wake`"))
    }

    /// A problem that does not stop the service, or not yet.
    pub(super) fn warning(text: impl Into<String>, hint: impl Into<String>) -> Self {
        Self { severity: Severity::Warning, text: text.into(), hint: hint.into() }
    }

    /// A problem that stops the service.
    pub(super) fn error(text: impl Into<String>, hint: impl Into<String>) -> Self {
        Self { severity: Severity::Error, text: text.into(), hint: hint.into() }
    }
}

// === impl Severity ===

impl fmt::Display for Severity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Ok => "ok",
            Self::Warning => "warning",
            Self::Error => "wrong",
        })
    }
}

// === impl Section ===

impl Section {
    /// Returns true if something is wrong.
    pub(super) fn has_errors(&self) -> bool {
        self.findings.iter().any(|finding| finding.severity == Severity::Error)
    }
}

impl fmt::Display for Section {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}", self.title)?;

        let mut ok_count = 0;
        for Finding { severity, text, hint } in &self.findings {
            ok_count += usize::from(*severity == Severity::Ok);
            if *severity == Severity::Ok && ok_count > MAX_OK_SHOWN {
                continue;
            }

            writeln!(f, "  {severity:<8} {text}")?;
            if !hint.is_empty() {
                writeln!(f, "           -> {hint}")?;
            }
        }

        if ok_count > MAX_OK_SHOWN {
            writeln!(f, "  {:<8} and {} more", Severity::Ok, ok_count - MAX_OK_SHOWN)?;
        }
        writeln!(f)
    }
}
