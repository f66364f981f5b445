//! The options in the URL of a request. They override those of the body, because people can set the URL of a trainer,
//! but not its bodies.

use reward::{OptionError, RequestOptions};
use runtime::axum::extract::Query;
use runtime::axum::http::Uri;
use serde::de::DeserializeOwned;

use super::label::LabelMeaning;
use super::template::Template;
use crate::headers::percent_decode;
use crate::problem::Problem;

/// The options in a URL.
#[derive(Debug, Default)]
pub(crate) struct Address {
    pub(crate) options: RequestOptions,
    /// Timeout in seconds.
    pub(crate) timeout: Option<f64>,
    pub(super) template: Option<Template>,
    pub(super) label: Option<LabelMeaning>,
    /// The first parameter that resembles no option. A proxy may have added it.
    foreign: Option<String>,
}

/// The parameters that only a URL has.
const OWN_PARAMETERS: [&str; 3] = ["timeout", "template", "label"];
/// Maximum share of the letters of an option in which a misspelling differs, in percent.
const MAX_TYPO_PERCENT: usize = 30;

impl Address {
    /// Parses a URL. Refuses a parameter that is repeated, or that looks like a misspelt option.
    pub(crate) fn parse(uri: &Uri) -> Result<Self, Problem> {
        let Query(parameters) =
            Query::<Vec<(String, String)>>::try_from_uri(uri).map_err(|error| invalid(error.body_text()))?;

        let mut address = Self::default();
        for (index, (name, text)) in parameters.iter().enumerate() {
            if !parameter_names().any(|known| known == name) {
                refuse_misspelling(name)?;
                address.foreign.get_or_insert_with(|| name.clone());
            } else if parameters[..index].iter().any(|(earlier, _)| earlier == name) {
                return Err(invalid(format!("duplicate field `{name}`")));
            } else {
                address.set(name, text).map_err(invalid)?;
            }
        }

        if address.options.model.is_none() {
            address.options.model = model_in_path(uri.path())?;
        }
        Ok(address)
    }

    fn set(&mut self, name: &str, text: &str) -> Result<(), OptionError> {
        match name {
            "timeout" => self.timeout = Some(text.parse().map_err(|_| OptionError::new(name, "expected seconds"))?),
            "template" => self.template = parse_word(name, text)?,
            "label" => self.label = parse_word(name, text)?,
            _ => self.options = RequestOptions::parse_text(name, text)?.or(self.options.clone()),
        }
        Ok(())
    }

    /// Refuses the parameters that dialects do not apply.
    pub(super) fn check_for_dialects(&self) -> Result<(), Problem> {
        if let Some(name) = &self.foreign {
            return Err(invalid(format!("unknown field `{name}`: docs/reference/api.md lists the parameters")));
        }
        if self.options.reward.step_token.is_some() || self.options.step_positions.is_some() {
            return Err(invalid("this route has no place for step_token and step_positions: use /assay/v1/score"));
        }
        Ok(())
    }

    /// Refuses the parameters that would change a score, and that only dialects apply.
    pub(crate) fn check_for_rows(&self) -> Result<(), Problem> {
        if self.template == Some(Template::Own) || self.label == Some(LabelMeaning::Rubric) {
            return Err(invalid(
                "template=own and label=rubric do not apply to rows: give prompt, response and rubric",
            ));
        }
        Ok(())
    }
}

fn invalid(reason: impl ToString) -> Problem {
    Problem::bad_request("address", reason.to_string())
}

fn parse_word<T: DeserializeOwned>(name: &str, text: &str) -> Result<T, OptionError> {
    serde_json::from_value(text.into()).map_err(|error| OptionError::new(name, error))
}

fn parameter_names() -> impl Iterator<Item = &'static str> {
    RequestOptions::names().iter().map(String::as_str).chain(OWN_PARAMETERS)
}

fn refuse_misspelling(name: &str) -> Result<(), Problem> {
    let typed = name.to_lowercase();
    for known in parameter_names() {
        let max_typos = known.len() * MAX_TYPO_PERCENT / 100;
        if typed.len().abs_diff(known.len()) <= max_typos && strsim::osa_distance(&typed, known) <= max_typos {
            return Err(invalid(format!("unknown field `{name}`: write `{known}`")));
        }
    }
    Ok(())
}

/// Returns the name of the model in a path, if there is one. Clients percent-encode it.
fn model_in_path(path: &str) -> Result<Option<String>, Problem> {
    let name = match path.split_once("/v1/retrieval/") {
        Some((_, rest)) => rest.strip_suffix("/reranking"),
        None => path.split_once("/v2/models/").and_then(|(_, rest)| rest.split('/').next()),
    };

    let invalid = || Problem::bad_request("model", "the model name in the path is not valid percent-encoded UTF-8");
    name.map(|name| percent_decode(name).ok_or_else(invalid)).transpose()
}
