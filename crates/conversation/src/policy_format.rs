//! The format in which a policy gets its prompts and writes its responses, as the caller declares it:
//! `NAME[,turns][,end=TOKEN][,pad=TOKEN]`. The name of a learned [`Policy`] is `policy:` and its digest.

use std::fmt;
use std::str::FromStr;

use arrayvec::ArrayString;
use serde::{Deserialize, Serialize};

use crate::special_tokens::{END_TOKENS, PADDING};
use crate::{CallNotation, ItemError, ItemErrorKind, NameSet, Named, Policy};

/// The policy's format. The default, `auto`, declares nothing, so the reader guesses.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(try_from = "String", into = "String")]
pub struct PolicyFormat {
    pub(crate) template: Option<PolicyTemplate>,
    /// True if a response is an episode with the turns of its environment.
    pub(crate) has_turns: bool,
    /// An end token beside those of the template.
    end_token: Option<TokenText>,
    /// A token of padding beside the usual ones.
    padding: Option<TokenText>,
}

/// The template of a policy's prompts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PolicyTemplate {
    /// None: a prompt is one user message.
    Literal,
    /// Words as labels, such as `User:` and `Assistant:`.
    Plain,
    ChatMl,
    Llama3,
    Gemma,
    Mistral,
    DeepSeek,
    Glm,
    /// The templates of Phi-3, Zephyr and Tulu.
    Phi3,
    /// The [`Policy`] with this digest.
    Learned(u64),
}

type TokenText = ArrayString<MAX_TOKEN_BYTES>;

const MAX_TOKEN_BYTES: usize = 48;
const AUTO: &str = "auto";
const LEARNED_PREFIX: &str = "policy:";

// === impl PolicyTemplate ===

impl Named for PolicyTemplate {
    const NAMES: &[(Self, &str)] = &[
        (Self::Literal, "literal"),
        (Self::Plain, "plain"),
        (Self::ChatMl, "chatml"),
        (Self::Llama3, "llama-3"),
        (Self::Gemma, "gemma"),
        (Self::Mistral, "mistral"),
        (Self::DeepSeek, "deepseek"),
        (Self::Glm, "glm"),
        (Self::Phi3, "phi-3"),
    ];
}

impl PolicyTemplate {
    fn parse(name: &str) -> Option<Self> {
        match name.strip_prefix(LEARNED_PREFIX) {
            Some(digest) => u64::from_str_radix(digest, 16).ok().map(Self::Learned),
            None => Self::from_name(name),
        }
    }

    /// Returns an empty turn of the user, and the header of the assistant's turn.
    pub(crate) fn empty_prompt(self) -> [&'static str; 2] {
        match self {
            Self::Literal | Self::Learned(_) => ["", ""],
            Self::Plain => ["User:\n", "Assistant:"],
            Self::ChatMl => ["<|im_start|>user\n<|im_end|>\n", "<|im_start|>assistant\n"],
            Self::Llama3 => [
                "<|start_header_id|>user<|end_header_id|>\n\n<|eot_id|>",
                "<|start_header_id|>assistant<|end_header_id|>\n\n",
            ],
            Self::Gemma => ["<start_of_turn>user\n<end_of_turn>\n", "<start_of_turn>model\n"],
            Self::Mistral => ["[INST]", "[/INST]"],
            Self::DeepSeek => ["<｜User｜>", "<｜Assistant｜>"],
            Self::Glm => ["[gMASK]<sop><|user|>", "<|assistant|>"],
            Self::Phi3 => ["<|user|><|end|>", "<|assistant|>"],
        }
    }

    /// Returns the tokens at which generation stops.
    pub(crate) fn end_tokens(self) -> &'static [&'static str] {
        match self {
            Self::Literal | Self::Learned(_) => &[],
            Self::Plain => &END_TOKENS,
            Self::ChatMl => &["<|im_end|>", "<|endoftext|>"],
            Self::Llama3 => &["<|eot_id|>", "<|eom_id|>", "<|end_of_text|>"],
            Self::Gemma => &["<end_of_turn>", "<eos>"],
            Self::Mistral => &["</s>"],
            Self::DeepSeek => &["<｜end▁of▁sentence｜>"],
            Self::Glm => &["<|user|>", "<|observation|>", "<|endoftext|>"],
            Self::Phi3 => &["<|end|>", "</s>", "<|endoftext|>", "<|end_of_text|>"],
        }
    }
}

// === impl PolicyFormat ===

impl PolicyFormat {
    /// Registers a policy, and returns its format. `modifiers` is empty, or a text such as `,turns`.
    ///
    /// # Errors
    /// If the modifiers are invalid.
    pub fn of_policy(policy: Policy, modifiers: &str) -> Result<Self, String> {
        format!("{LEARNED_PREFIX}{:x}{modifiers}", policy.register()).parse()
    }

    /// Returns the learned policy, if it refers to one that this process knows.
    pub fn policy(&self) -> Option<&'static Policy> {
        if let PolicyTemplate::Learned(digest) = self.template? { Policy::find(digest) } else { None }
    }

    /// Returns the notation in which a named policy calls tools.
    pub fn call_notation(&self) -> Option<&'static CallNotation> {
        self.policy()?.calls.as_ref()
    }

    /// Checks that texts can be read in this format.
    ///
    /// # Errors
    /// If it refers to a policy that the operator has not named.
    pub fn check_known(&self) -> Result<(), ItemError> {
        if matches!(self.template, Some(PolicyTemplate::Learned(_))) && self.policy().is_none() {
            let problem = format!("{self} is not known here: name that policy with --policy, or in a reward file");
            return Err(ItemErrorKind::Row(problem).into());
        }
        Ok(())
    }

    /// Returns the text after the name of a policy, such as `,turns`; None if it refers to no policy.
    pub fn modifiers_of_policy(self) -> Option<String> {
        matches!(self.template, Some(PolicyTemplate::Learned(_))).then(|| self.modifiers())
    }

    fn modifiers(&self) -> String {
        let turns = self.has_turns.then(|| ",turns".to_owned());
        let end = self.end_token.map(|token| format!(",end={token}"));
        let padding = self.padding.map(|token| format!(",pad={token}"));
        [turns, end, padding].into_iter().flatten().collect()
    }

    /// True unless it is `auto`.
    pub fn is_declared(&self) -> bool {
        self.template.is_some()
    }

    /// True if it names any token at which the policy stops.
    pub(crate) fn has_end_tokens(&self) -> bool {
        self.end_token.is_some() || self.template.is_some_and(|template| template != PolicyTemplate::Literal)
    }

    /// Removes one end token of a declared format from a response, and the padding after it.
    pub fn strip_end<'t>(&self, response: &'t str) -> &'t str {
        if let Some(Policy { response: form, .. }) = self.policy() {
            return self.strip_any_end(
                response,
                form.ends.iter().map(String::as_str),
                &form.padding.iter().map(String::as_str),
            );
        }

        let of_template = self.template.map(PolicyTemplate::end_tokens).unwrap_or_default();
        // a chat model pads with the token that ends a text, and a base model has only one of these
        let is_chat = self.template != Some(PolicyTemplate::Plain);
        let text_ends = END_TOKENS.into_iter().filter(|token| is_chat && of_template.contains(token));
        self.strip_any_end(response, of_template.iter().copied(), &text_ends)
    }

    fn strip_any_end<'a, 't>(
        &'a self,
        response: &'t str,
        ends: impl Iterator<Item = &'a str>,
        text_ends: &(impl Iterator<Item = &'a str> + Clone),
    ) -> &'t str {
        let mut content = response;
        for end in ends.chain(self.end_token.as_deref()) {
            // repeats of the end token are the policy's text, unless the caller says that they are padding
            let usual = PADDING.into_iter().chain(text_ends.clone()).filter(|token| *token != end);
            let padding = usual.chain(self.padding.as_deref());

            let mut rest = response.trim_end();
            loop {
                if let Some(before) = rest.strip_suffix(end)
                    && before.len() < content.len()
                {
                    content = before;
                }
                let Some(before) = padding.clone().find_map(|token| rest.strip_suffix(token)) else { break };
                rest = before.trim_end();
            }
        }
        content
    }
}

impl FromStr for PolicyFormat {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if text == AUTO {
            return Ok(Self::default());
        }

        let mut parts = text.split(',').map(str::trim);
        let Some(template) = parts.next().and_then(PolicyTemplate::parse) else {
            return Err(format!(
                "expected {AUTO} alone, or one of {}; Qwen has chatml",
                NameSet::<PolicyTemplate>::all()
            ));
        };

        let mut format = Self { template: Some(template), ..Self::default() };
        for part in parts {
            match part.split_once('=') {
                None if part == "turns" && template == PolicyTemplate::Literal => {
                    return Err("literal has no turns".to_owned());
                }
                None if part == "turns" => format.has_turns = true,
                Some(("end", token)) if format.end_token.is_none() => format.end_token = Some(parse_token(token)?),
                Some(("pad", token)) if format.padding.is_none() => format.padding = Some(parse_token(token)?),
                _ => return Err("expected NAME[,turns][,end=TOKEN][,pad=TOKEN]".to_owned()),
            }
        }
        Ok(format)
    }
}

fn parse_token(text: &str) -> Result<TokenText, String> {
    match TokenText::from(text) {
        Ok(token) if !token.is_empty() => Ok(token),
        _ => Err(format!("expected a token of 1 to {MAX_TOKEN_BYTES} bytes after end= and pad=")),
    }
}

impl fmt::Display for PolicyFormat {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.template {
            Some(PolicyTemplate::Learned(digest)) => write!(f, "{LEARNED_PREFIX}{digest:016x}")?,
            named => f.write_str(named.map_or(AUTO, Named::as_str))?,
        }
        f.write_str(&self.modifiers())
    }
}

impl TryFrom<String> for PolicyFormat {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl From<PolicyFormat> for String {
    fn from(format: PolicyFormat) -> Self {
        format.to_string()
    }
}
