//! Learns the format of a policy from its chat template, once, at the start. The crate does no I/O.
//!
//! It renders conversations whose texts are placeholders, and keeps what the template writes between them. The result
//! is a [`conversation::Policy`], with which the reader needs no template.
//!
//! | module | job |
//! |---|---|
//! | `markup` | finds special tokens, and compares texts without cutting one |
//! | `probe` | renders placeholders, with gaps for dates and variables |
//! | `turns` | the header of the assistant, and the separators of all roles |
//! | `heads` | the text before the first question: default prompts, system text and tools |
//! | `variants` | the further heads and prefills that the template's variables select |
//! | `response` | reasoning, the starts of answers, and end tokens |
//! | `calls` | the notation of tool calls |
//! | `rollout` | renders a finished, a cut-off and a reasoning rollout |
//! | `check` | checks that they are read as their messages, and reach a reward model as these |

mod calls;
mod check;
mod error;
mod heads;
mod markup;
mod probe;
mod response;
mod rollout;
#[cfg(test)]
mod tests;
mod turns;
mod variants;

use conversation::{Policy, PolicyFormat};
use prompt::ChatFiles;

pub use self::check::{check_reward, read_rollout, warn_of_refusals};
pub use self::error::Error;
use self::probe::{Probe, Prober};
use self::rollout::RolloutWriter;

/// Learns a policy, and returns the value for the option `policy_format`. `stop_ids` are the tokens at which its
/// generation stops, beside its EOS token. `modifiers` are those of a format, such as `,turns`.
///
/// # Errors
/// If there is no template, or its texts cannot be read as their messages again.
pub fn learn(files: &ChatFiles, stop_ids: &[u32], modifiers: &str) -> Result<PolicyFormat, Error> {
    let prober = Prober::new(files)?;
    let learned = learn_with(&prober, stop_ids, modifiers);
    prober.check_budget().and(learned)
}

fn learn_with(prober: &Prober<'_>, stop_ids: &[u32], modifiers: &str) -> Result<PolicyFormat, Error> {
    let mut prompt = variants::with_variants(prober, turns::learn(prober)?)?;
    if let Some(source) = &prober.files.tool_template {
        let with_tools = Prober::with_source(prober.files, source)?;
        let heads = heads::learn(&with_tools, &prompt, &Probe::default());
        with_tools.check_budget()?;
        prompt.heads.extend(heads);
    }
    let response = response::learn(prober, &prompt, stop_ids);

    let writer = RolloutWriter { prober, prompt: &prompt, response: &response };
    let rollouts = writer.samples()?;
    let checked = [rollouts.clone(), writer.dialogues()].concat();

    let call_start = calls::start(prober);
    let calls = calls::notation(prober, &response);
    let format = PolicyFormat::of_policy(Policy { prompt, response, call_start, calls, rollouts }, modifiers)
        .map_err(Error::Modifiers)?;
    for rollout in &checked {
        check::check_messages(rollout, format)?;
    }
    Ok(format)
}
