//! Lists everything that decides the token ids of a conversation, as the encoder uses it. Files that were saved again
//! have other bytes, and the same properties.

use serde::Serialize;

use crate::files::ModelFiles;
use crate::pair::PairLayout;
use crate::tokenizer::Tokenizer;
use crate::{Error, Sources, TokenRules};

/// Returns the name and the value of each property. Models with equal values get the same ids for every input.
///
/// # Errors
/// Those of [`Encoder::new`](crate::Encoder::new).
pub fn encoding_properties(sources: &Sources) -> Result<Vec<(&'static str, String)>, Error> {
    let rules = TokenRules::read(sources)?;
    let files = ModelFiles::read(sources)?;
    let pair_layout = PairLayout::read(&files, sources)?;
    let ModelFiles { config, tokenizer_file, class, .. } = files;
    let tokenizer = Tokenizer::new(tokenizer_file, class, &config)?;

    let tool_template = config.tool_template.as_ref().and_then(|template| template.as_ref().ok());
    let tool_template = tool_template.map_or("", |template| &template.text);
    let is_in_template = |name: &str| config.template_text().contains(name) || tool_template.contains(name);
    let named_tokens = config.special_tokens.named.iter().filter(|(name, _)| is_in_template(name));
    let mut variables: Vec<_> = named_tokens.map(|(name, token)| (name, &token.content)).collect();
    variables.sort_unstable();

    let mut properties = rules.into_conversation_rules();
    properties.extend(tokenizer.properties());
    properties.extend([
        ("special tokens of the template", to_json(&variables)),
        ("end of a text", to_json(&tokenizer.end_rule().ids)),
        ("chat_control_tokens", to_json(&config.control_tokens)),
        ("split_special_tokens", config.split_special_tokens.to_string()),
        ("sanitize_control_tokens", config.sanitize_control_tokens.to_string()),
        ("start of a response", to_json(&sources.response_start)),
    ]);
    // one in a file of its own has a digest of its own
    let inline_tool_template = if sources.tool_template.is_some() { "" } else { tool_template };
    properties.push(("template for tools", inline_tool_template.to_owned()));
    properties.extend(pair_layout.map(|layout| ("layout of pairs", to_json(&layout))));
    Ok(properties)
}

fn to_json(value: &impl Serialize) -> String {
    serde_json::to_string(value).unwrap_or_default()
}
