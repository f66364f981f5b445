//! Finds the formulas that are valid, and that nobody can mean. Released files may have them, so they are no errors.

use assembly::JudgeSpec;
use reward::{Combination, CombineRule, MissingReward, Reward, RewardPart, ScoreSource};

use super::RewardFile;

impl RewardFile {
    /// Returns a warning for each, with its place and its remedy.
    pub(crate) fn doubts(&self) -> Vec<String> {
        let mut doubts = Vec::from_iter(self.high_fallback());
        let Some(combination) = &self.combination else { return doubts };
        for part in &combination.parts {
            doubts.extend(self.low_cap(combination, part));
            doubts.extend(self.rewarded_length(part));
            doubts.extend(self.trained_check(part));
        }
        doubts
    }

    /// A minimum is never higher than the best value of a length, or of a verifier beside logits.
    fn low_cap(&self, combination: &Combination, part: &RewardPart) -> Option<String> {
        let has_logits = combination
            .model_parts()
            .any(|model| self.member(&model.name).is_some_and(|member| member.judge.is_none()));
        let (cap, offset) = match part.source {
            _ if combination.rule != CombineRule::Min => return None,
            ScoreSource::Length(_) if part.value(0.0) <= 0.0 => {
                (format!("length {} caps every reward at {}", part.name, part.value(0.0) + 0.0), -0.5)
            }
            ScoreSource::Column(_) if has_logits && part.value(1.0) <= 1.0 => (
                format!(
                    "column {} caps every reward at {:.2} if it is a verifier's 0 or 1",
                    part.name,
                    part.value(1.0)
                ),
                0.5,
            ),
            _ => return None,
        };
        Some(format!(
            "{}: the {cap}, so all better responses tie: remove combine to add the parts, or let that part run from -10 to 10 \
             with weight = 20, offset = {offset} and scale = 1",
            self.reward.place("combine")
        ))
    }

    fn rewarded_length(&self, part: &RewardPart) -> Option<String> {
        if !matches!(part.source, ScoreSource::Length(_)) || part.weight >= 0.0 {
            return None;
        }
        Some(format!(
            "{}: the negative weight of {} rewards long responses, because a length scores from 0 to -1: write weight = {}",
            self.reward.place("parts"),
            part.name,
            -part.weight
        ))
    }

    fn trained_check(&self, part: &RewardPart) -> Option<String> {
        let column = part.source.column()?;
        let mut checks = self.reward.checks.iter();
        let check = checks.find(|check| check.source.column().is_some_and(|name| name.eq_ignore_ascii_case(column)))?;
        if part.weight == 0.0 {
            return None;
        }
        Some(format!(
            "{}: the check {} reads the column of the part {}, so the policy trains on it and it cannot show a hack: \
             give the check a column that no part reads",
            self.reward.place("checks"),
            check.name,
            part.name
        ))
    }

    fn high_fallback(&self) -> Option<String> {
        let missing = self.reward.options.missing.and_then(MissingReward::number)?;
        let lowest = match &self.combination {
            None => lowest_of_judge(&self.reward)?,
            // only a negative weight needs the highest score, for which 1 is the usual value
            Some(combination) => combination.lowest_reward(|part| match self.member(&part.name) {
                Some(member) => Some([lowest_of_judge(member)?.into(), 1.0]),
                None => Some([0.0, 1.0]),
            })?,
        };
        if missing <= lowest {
            return None;
        }
        Some(format!(
            "{}: real rewards can be as low as {lowest}, so a response without a score beats some: set missing to {} or lower",
            self.reward.place("missing"),
            lowest.floor()
        ))
    }
}

fn lowest_of_judge(reward: &Reward) -> Option<f32> {
    JudgeSpec { name: None, source: reward.judge.clone()? }.lowest_reward()
}
