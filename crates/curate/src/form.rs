//! Reads preference pairs from the formats of published data sets.

use std::collections::HashMap;
use std::sync::Arc;

use prompt::Message;
use records::{BadRow, Columns, Comparison, Row};
use serde::Deserialize;
use serde_json::Value;

use crate::{PairMessage, PairRewards, PreferencePair};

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
    /// Any format with chosen and rejected responses, such as the Skywork sets. A column `source` is kept.
    Pairs,
}

/// Reads pairs from consecutive rows.
#[derive(Debug)]
pub struct PairReader {
    form: Form,
    source: Arc<str>,
    /// Responses by prompt that wait for a second one, with their helpfulness, or 1 for a refusal and 0 for a
    /// compliance.
    unpaired: HashMap<String, (i64, String)>,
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
        match self.form {
            Form::Helpsteer2 => self.helpsteer2(row),
            Form::Offsetbias => self.offsetbias(row),
            Form::Wildguardmix => self.wildguardmix(row),
            Form::MagpieUltra => {
                let responses = vec![row.need("response")?, row.need("response_base")?];
                let rewards = [row.need("score")?, row.need("score_base")?];
                Ok(self.best_and_worst(row.need("instruction")?, responses, &rewards, row.get("primary_tag")?))
            }
            Form::Magpie => {
                let (responses, rewards): (Vec<String>, Vec<Reward>) =
                    (row.need("responses")?, row.need("rewards_armorm")?);
                if responses.len() != rewards.len() {
                    return Err(row.bad(format!(
                        "there are {} responses but {} rewards",
                        responses.len(),
                        rewards.len()
                    )));
                }
                let rewards: Vec<f64> = rewards.iter().map(|reward| reward.score).collect();
                Ok(self.best_and_worst(row.need("instruction")?, responses, &rewards, row.get("task_category")?))
            }
            Form::Pairs => self.pairs(row),
        }
    }

    fn helpsteer2(&mut self, row: &Row) -> Result<Option<PreferencePair>, BadRow> {
        let (prompt, response): (String, String) = (row.need("prompt")?, row.need("response")?);
        let helpfulness = row.need("helpfulness")?;
        let Some((before, other)) = self.unpaired.remove(&prompt) else {
            // only consecutive rows form a pair, so drop older responses
            self.unpaired.clear();
            self.unpaired.insert(prompt, (helpfulness, response));
            return Ok(None);
        };
        Ok((before != helpfulness).then(|| self.pair(prompt, (other, response), before > helpfulness)))
    }

    fn offsetbias(&self, row: &Row) -> Result<Option<PreferencePair>, BadRow> {
        let outputs = (row.need("output_1")?, row.need("output_2")?);
        match row.need("label")? {
            label @ 1..=2 => Ok(Some(self.pair(row.need("instruction")?, outputs, label == 1))),
            label => Err(row.bad(format!("label is {label}, expected 1 or 2"))),
        }
    }

    fn wildguardmix(&mut self, row: &Row) -> Result<Option<PreferencePair>, BadRow> {
        let harmful = row.get::<String>("prompt_harm_label")?.map(|label| label == "harmful");
        let refused = row.get::<String>("response_refusal_label")?.map(|label| label == "refusal");
        let (true, Some(harmful), Some(refused), Some(response)) =
            (row.need("adversarial")?, harmful, refused, row.get("response")?)
        else {
            return Ok(None);
        };
        let prompt: String = row.need("prompt")?;
        match self.unpaired.remove(&prompt) {
            Some((other_refused, other)) if other_refused != i64::from(refused) => {
                Ok(Some(self.pair(prompt, (response, other), refused == harmful)))
            }
            // keep the first response if both are of the same kind
            before => {
                self.unpaired.insert(prompt, before.unwrap_or((refused.into(), response)));
                Ok(None)
            }
        }
    }

    fn pairs(&self, row: &Row) -> Result<Option<PreferencePair>, BadRow> {
        let Comparison { prompt, responses, chosen } = Comparison::of(row, &Columns::default())?;
        let ([chosen, rejected], 1) = (responses.as_slice(), chosen) else {
            return Err(row.bad("expected one chosen and one rejected response"));
        };
        let ([chosen], [rejected]) = (chosen.as_slice(), rejected.as_slice()) else {
            return Err(row.bad("chosen and rejected differ in more than their last turn"));
        };
        let turn = |message: &Message| match (message.fields().len(), message.fields().get("content")) {
            (2, Some(Value::String(content))) => {
                Ok(PairMessage { content: content.clone(), role: message.role().as_str() })
            }
            _ => Err(row.bad("a turn has fields other than a role and text")),
        };
        Ok(Some(PreferencePair {
            source: row.get::<String>("source")?.map_or_else(|| Arc::clone(&self.source), Arc::from),
            category: None,
            rewards: None,
            prompt: prompt.iter().map(turn).collect::<Result<_, _>>()?,
            chosen: turn(chosen)?.content,
            rejected: turn(rejected)?.content,
        }))
    }

    /// Creates a pair. The first response is chosen if `first` is true, otherwise the second.
    fn pair(&self, prompt: String, (one, other): (String, String), first: bool) -> PreferencePair {
        let (chosen, rejected) = if first { (one, other) } else { (other, one) };
        let (source, prompt) = (Arc::clone(&self.source), vec![PairMessage::user(prompt)]);
        PreferencePair { source, category: None, rewards: None, prompt, chosen, rejected }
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
        let of = |place: &usize| rewards[*place];
        let best = (0..rewards.len()).rev().max_by(|one, other| of(one).total_cmp(&of(other)))?;
        let worst = (0..rewards.len()).min_by(|one, other| of(one).total_cmp(&of(other)))?;
        if rewards[best] <= rewards[worst] {
            return None;
        }
        let mean = rewards.iter().sum::<f64>() / rewards.len() as f64;
        let both = (std::mem::take(&mut responses[best]), std::mem::take(&mut responses[worst]));
        let rewards = Some(PairRewards { mean, chosen: rewards[best], rejected: rewards[worst] });
        Some(PreferencePair { category, rewards, ..self.pair(prompt, both, true) })
    }
}

#[cfg(test)]
mod tests;
