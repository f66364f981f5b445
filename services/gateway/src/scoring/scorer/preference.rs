//! Scores of a reward head that only compares responses. Source: GPM, `gpm_example_usage.py`.
//!
//! A replica returns a vector for each response, and the prompt's weights l. The preference for the vector a over b is
//!
//! ```text
//! s(a, b) = sum over k of l[k] (a[2k] b[2k+1] - a[2k+1] b[2k])
//! ```
//!
//! The score of a response is the mean of its preferences over the other responses of its input. The score cache holds
//! the replica's values, which do not depend on these others.

use conversation::{ErrorPath, ItemError, ItemErrorKind};
use prompt::Steps;
use protocol::Outputs;

use super::context::{EncodeContext, EncodedInput};
use super::head;
use crate::problem::Problem;
use crate::scoring::answer::Answer;
use crate::scoring::input::ScoreInput;

/// Turns the responses of an input into work, unless they cannot get the preferences that the call asks for.
pub(super) fn encode(context: &EncodeContext<'_>, input: &ScoreInput) -> Result<EncodedInput, ItemError> {
    head::content(input)?;

    let advice = if input.conversations < 2 {
        "give a prompt with two or more responses"
    } else if *context.steps != Steps::None || input.steps != Steps::None {
        "leave out step_token and step_positions"
    } else if context.is_normalized {
        "leave out normalize"
    } else {
        return head::encode(context, input);
    };
    Err(ItemErrorKind::NotForPreferences(advice).into())
}

/// Scores the responses to one prompt. If one has failed, the others fail with its code, so that clients retry all of
/// them or none.
pub(super) fn combine(group: &mut [Answer]) {
    let failure = group.iter().enumerate().find_map(|(index, answer)| Some((index, answer.result.as_ref().err()?)));
    if let Some((index, cause)) = failure {
        let message = format!("it is compared with responses[{index}], which has no result: {}", cause.message);
        let problem = Problem { message, path: ErrorPath::default(), ..cause.clone() };
        let blame = group[index].blame;
        for answer in group.iter_mut().filter(|answer| answer.result.is_ok()) {
            answer.blame = blame;
            answer.result = Err(problem.clone());
        }
        return;
    }

    let scores = group.iter_mut().filter_map(|answer| answer.result.as_mut().ok());
    set_mean_preferences(&mut scores.map(|score| &mut score.outputs).collect::<Vec<_>>());
}

/// Sets the score of each response from its other outputs: its vector, and then half as many weights.
fn set_mean_preferences(responses: &mut [&mut Outputs]) {
    let count = responses.len() as f64;
    let width = responses.first().map_or(0, |outputs| outputs.others.len());

    // s is linear in b, so one sum serves all responses
    let mut sums = vec![0.0; width];
    for outputs in &*responses {
        sums.iter_mut().zip(&outputs.others).for_each(|(sum, value)| *sum += f64::from(*value));
    }
    // The weights differ only if a response is truncated or imitates a new turn. Their mean keeps s(a, b) = -s(b, a).
    let (vector_sums, weight_sums) = sums.split_at(width / 3 * 2);

    for outputs in responses {
        let pairs = outputs.others.as_chunks::<2>().0.iter().zip(vector_sums.as_chunks::<2>().0);
        let mut total = 0.0;
        for ((own, sum), weight_sum) in pairs.zip(weight_sums) {
            let own = own.map(f64::from);
            let others = [sum[0] - own[0], sum[1] - own[1]];
            total += weight_sum / count * (own[0] * others[1] - own[1] * others[0]);
        }
        outputs.score = (total / (count - 1.0)) as f32;
    }
}
