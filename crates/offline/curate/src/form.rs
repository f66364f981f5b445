//! Reads preference pairs from the formats of published data sets.

use std::cmp::Ordering;
use std::collections::HashMap;
use std::sync::Arc;

use conversation::{Guess, Guesses, Role, looks_like_turns, row_rubric};
use records::{BadRow, Columns, Comparison, Row};
use serde::Deserialize;
use serde_json::{Map, Value};

use crate::ranking::best_and_worst;
use crate::{PairMessage, PairResponse, PairRewards, PreferencePair};

/// The format of a data set.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Form {
    /// HelpSteer2: two consecutive rows share a prompt. The more helpful response is chosen. Equal ones give no pair.
    Helpsteer2,
    /// OffsetBias: two responses, and a label for the better one.
    Offsetbias,
    /// WildGuardMix: two rows share a prompt, one with a refusal and one with a compliance. The refusal is chosen if
    /// the prompt is harmful, otherwise the compliance. Prompts that are not adversarial are skipped.
    Wildguardmix,
    /// Magpie Ultra: a response and one of a base model, each with a reward.
    MagpieUltra,
    /// Magpie Pro and Air, the DPO sets: several responses with rewards. The best and the worst form the pair.
    Magpie,
    /// Any format with chosen and rejected responses, such as the Skywork sets. A column `source` is kept, and so are
    /// `margin`, the rubric and those that the chat template reads.
    Pairs,
}

/// Reads pairs from consecutive rows.
#[derive(Debug)]
pub struct PairReader {
    form: Form,
    source: Arc<str>,
    /// Responses that wait for a second one, by prompt.
    unpaired: HashMap<String, UnpairedResponse>,
}

/// A response whose row is half of a pair.
#[derive(Debug)]
struct UnpairedResponse {
    /// Its helpfulness, or 1 for a refusal and 0 for a compliance.
    label: i64,
    text: String,
}

/// A reward in the format of Magpie's DPO sets.
#[derive(Deserialize)]
struct Reward {
    score: f64,
}

// === impl PairReader ===

impl PairReader {
    /// Creates a reader for the rows of a source.
    pub fn new(form: Form, source: &str) -> Self {
        Self { form, source: source.into(), unpaired: HashMap::new() }
    }

    /// Reads a row. Returns the pair that it contains or completes, if any.
    ///
    /// # Errors
    /// If the row has another format.
    pub fn read(&mut self, row: &Row) -> Result<Option<PreferencePair>, BadRow> {
        match self.read_pair(row)? {
            Some(pair) => Ok(Some(PreferencePair { rubric: read_rubric(row)?, ..pair })),
            None => Ok(None),
        }
    }

    fn read_pair(&mut self, row: &Row) -> Result<Option<PreferencePair>, BadRow> {
        match self.form {
            Form::Helpsteer2 => self.helpsteer2(row),
            Form::Offsetbias => self.offsetbias(row),
            Form::Wildguardmix => self.wildguardmix(row),
            Form::MagpieUltra => {
                let responses = vec![row.require("response")?, row.require("response_base")?];
                let rewards = [row.require("score")?, row.require("score_base")?];
                Ok(self.best_and_worst(row.require("instruction")?, responses, &rewards, row.get("primary_tag")?))
            }
            Form::Magpie => self.magpie(row),
            Form::Pairs => self.pairs(row),
        }
    }

    fn magpie(&self, row: &Row) -> Result<Option<PreferencePair>, BadRow> {
        let responses: Vec<String> = row.require("responses")?;
        let rewards: Vec<Reward> = row.require("rewards_armorm")?;
        if responses.len() != rewards.len() {
            return Err(row.error(format!("there are {} responses but {} rewards", responses.len(), rewards.len())));
        }

        let rewards: Vec<f64> = rewards.iter().map(|reward| reward.score).collect();
        Ok(self.best_and_worst(row.require("instruction")?, responses, &rewards, row.get("task_category")?))
    }

    fn helpsteer2(&mut self, row: &Row) -> Result<Option<PreferencePair>, BadRow> {
        let prompt: String = row.require("prompt")?;
        let response: String = row.require("response")?;
        let helpfulness = row.require("helpfulness")?;

        let Some(earlier) = self.unpaired.remove(&prompt) else {
            // only consecutive rows form a pair, so drop older responses
            self.unpaired.clear();
            self.unpaired.insert(prompt, UnpairedResponse { label: helpfulness, text: response });
            return Ok(None);
        };
        Ok(match earlier.label.cmp(&helpfulness) {
            Ordering::Greater => Some(self.pair(prompt, earlier.text, response)),
            Ordering::Less => Some(self.pair(prompt, response, earlier.text)),
            Ordering::Equal => None,
        })
    }

    fn offsetbias(&self, row: &Row) -> Result<Option<PreferencePair>, BadRow> {
        let first = row.require("output_1")?;
        let second = row.require("output_2")?;
        match row.require("label")? {
            1 => Ok(Some(self.pair(row.require("instruction")?, first, second))),
            2 => Ok(Some(self.pair(row.require("instruction")?, second, first))),
            label => Err(row.error(format!("label is {label}, expected 1 or 2"))),
        }
    }

    fn wildguardmix(&mut self, row: &Row) -> Result<Option<PreferencePair>, BadRow> {
        let harmful = row.get::<String>("prompt_harm_label")?.map(|label| label == "harmful");
        let refused = row.get::<String>("response_refusal_label")?.map(|label| label == "refusal");
        let is_adversarial = row.require("adversarial")?;
        let response = row.get("response")?;
        let (true, Some(harmful), Some(refused), Some(response)) = (is_adversarial, harmful, refused, response) else {
            return Ok(None);
        };

        let prompt: String = row.require("prompt")?;
        match self.unpaired.remove(&prompt) {
            Some(earlier) if earlier.label != i64::from(refused) && refused == harmful => {
                Ok(Some(self.pair(prompt, response, earlier.text)))
            }
            Some(earlier) if earlier.label != i64::from(refused) => Ok(Some(self.pair(prompt, earlier.text, response))),
            // keep the first response if both are of the same kind
            earlier => {
                self.unpaired
                    .insert(prompt, earlier.unwrap_or(UnpairedResponse { label: refused.into(), text: response }));
                Ok(None)
            }
        }
    }

    fn pairs(&self, row: &Row) -> Result<Option<PreferencePair>, BadRow> {
        let comparison = Comparison::from_row(row, &Columns::default())?;
        records::check_prompt(row, &comparison, &Columns::default())?;
        let guesses = comparison.guesses();
        let Comparison { prompt, responses, chosen, variables, unread, .. } = comparison;
        unread.warn_once();
        let ([chosen, rejected], 1) = (responses.as_slice(), chosen) else {
            return Err(row.error("expected one chosen and one rejected response"));
        };
        if [chosen, rejected].into_iter().filter_map(|turns| turns.first()).any(|turn| turn.role() != Role::Assistant) {
            return Err(row.error("chosen and rejected have different prompts: they must first differ in a response"));
        }

        Ok(Some(PreferencePair {
            source: row.get::<String>("source")?.map_or_else(|| Arc::clone(&self.source), Arc::from),
            category: None,
            rewards: None,
            rubric: None,
            margin: row.get("margin").unwrap_or_default(),
            guesses,
            prompt: prompt.iter().map(PairMessage::from).collect(),
            chosen: PairResponse::from_messages(chosen),
            rejected: PairResponse::from_messages(rejected),
            variables: variables.to_columns(),
        }))
    }

    fn pair(&self, prompt: String, chosen: String, rejected: String) -> PreferencePair {
        PreferencePair {
            source: Arc::clone(&self.source),
            category: None,
            rewards: None,
            rubric: None,
            margin: None,
            guesses: if looks_like_turns(&prompt) { Guess::PromptText.into() } else { Guesses::default() },
            prompt: vec![PairMessage::new(Role::User, prompt)],
            chosen: PairResponse::Text(chosen),
            rejected: PairResponse::Text(rejected),
            variables: Map::new(),
        }
    }

    /// Creates a pair of the responses with the highest and the lowest reward. The first of equal ones is taken.
    /// Returns `None` if all rewards are equal.
    fn best_and_worst(
        &self,
        prompt: String,
        mut responses: Vec<String>,
        rewards: &[f64],
        category: Option<String>,
    ) -> Option<PreferencePair> {
        let [best, worst] = best_and_worst(rewards.iter().copied().enumerate())?;
        if rewards[best] <= rewards[worst] {
            return None;
        }

        let mean = rewards.iter().sum::<f64>() / rewards.len() as f64;
        let chosen = std::mem::take(&mut responses[best]);
        let rejected = std::mem::take(&mut responses[worst]);
        let rewards = Some(PairRewards { mean, chosen: rewards[best], rejected: rewards[worst] });
        Some(PreferencePair { category, rewards, ..self.pair(prompt, chosen, rejected) })
    }
}

fn read_rubric(row: &Row) -> Result<Option<Value>, BadRow> {
    let Some(json) = row_rubric(row).map_err(|error| row.error(error.to_string()))? else { return Ok(None) };
    serde_json::from_str(&json).map_err(|error| row.error(format!("rubric: {error}")))
}

#[cfg(test)]
mod tests;
