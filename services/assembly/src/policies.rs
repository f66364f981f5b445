//! Reads the tokenizer's files of a policy, and checks the rewards that are for one.

use std::path::Path;

use checkpoint::HubOptions;
use checkpoint::file_names::GENERATION_CONFIG;
use conversation::{MessageOptions, PolicyFormat};
use gateway::ServedModel;
use prompt::ChatFiles;
use serde_json::Value;

use crate::error::{Error, Result};
use crate::text::{TOKENIZER_FILES, read_if_present, tokenizer_files_in};

/// Splits the name of a policy into its folder or repository, and the modifiers of its format, such as `,turns`.
pub fn split_policy_name(name: &str) -> (&str, &str) {
    // a path may have commas too
    let start = [",turns", ",end=", ",pad="].iter().filter_map(|modifier| name.find(modifier)).min();
    name.split_at(start.unwrap_or(name.len()))
}

/// Learns the format of a policy. The revision of `hub` is that of the reward model, and does not apply.
///
/// # Errors
/// If its files cannot be read, or its template cannot be read back.
pub fn learn_policy(name: &str, hub: &HubOptions) -> Result<PolicyFormat> {
    let (source, modifiers) = split_policy_name(name);
    check_source(source)?;
    let wanted = [&TOKENIZER_FILES[..], &[GENERATION_CONFIG]].concat();
    let folder = checkpoint::locate_some_files(source, &wanted, &HubOptions { revision: None, ..hub.clone() })?;

    let sources = tokenizer_files_in(&folder)?;
    let in_source = |problem: String| Error::Files { place: source.to_owned(), problem };
    if sources.tokenizer_config.is_none() {
        return Err(in_source(
            "it has no tokenizer_config.json: name the folder in which the tokenizer was saved".to_owned(),
        ));
    }

    let files = ChatFiles::read(&sources).map_err(|error| in_source(error.to_string()))?;
    policy::learn(&files, &stop_ids(&folder.join(GENERATION_CONFIG))?, modifiers)
        .map_err(|error| in_source(error.to_string()))
}

/// Checks each reward of a model with the rollouts of its policy. `defaults` are the options of the gateway.
///
/// # Errors
/// If the model would not get the tokens of a rollout's messages.
pub fn check_policies(model: &ServedModel, defaults: MessageOptions) -> Result<()> {
    // a judge quotes the messages, which were checked when the policy was learned
    for served in model.all_rewards().iter().filter(|served| served.judge.is_none()) {
        let reward = &served.definition;
        let encoder = model.encoder_of(reward);
        let options = model.defaults_of(reward, defaults).messages;
        if options.reading().format.is_declared()
            && let Some(warning) = policy::warn_of_refusals(encoder, options)
        {
            tracing::warn!("{}: {warning}", reward.place("unread"));
        }
        policy::check_reward(encoder, options)
            .map_err(|error| Error::Settings(format!("{}: {error}", reward.place("policy"))))?;
    }
    Ok(())
}

/// Refuses a format in place of a model, and a misspelt modifier.
fn check_source(source: &str) -> Result<()> {
    if Path::new(source).exists() {
        return Ok(());
    }
    if source.parse::<PolicyFormat>().is_ok() {
        return Err(Error::Settings(format!(
            "{source} is a format: name the policy's folder or owner/name, or use policy_format (--policy-format)"
        )));
    }
    match source.rsplit_once(',') {
        Some((_, modifier)) if !modifier.contains('/') || modifier.contains('=') => Err(Error::Settings(format!(
            "unknown modifier {modifier:?}: expected NAME[,turns][,end=TOKEN][,pad=TOKEN]"
        ))),
        _ => Ok(()),
    }
}

fn stop_ids(path: &Path) -> Result<Vec<u32>> {
    let Some(bytes) = read_if_present(path)? else { return Ok(Vec::new()) };
    let config: Value = serde_json::from_slice(&bytes).map_err(|error| Error::in_file(path, error))?;
    let ids = match &config["eos_token_id"] {
        Value::Null => return Ok(Vec::new()),
        list @ Value::Array(_) => list.clone(),
        id => vec![id.clone()].into(),
    };
    serde_json::from_value(ids).map_err(|error| Error::in_file(path, format!("eos_token_id: {error}")))
}
