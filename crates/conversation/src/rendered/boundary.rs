//! Finds the start of the response in a text that a trainer has decoded from the tokens of prompt and response.

use unicode_normalization::UnicodeNormalization as _;

use super::labelled::assistant_label;
use super::role_tokens::NO_REASONING_PREFIXES;
use super::{HEADER_TEMPLATES, find_plain_template, find_template, is_rendered, starts_with_label};
use crate::policy_format::PolicyTemplate;
use crate::reasoning::EMPTY_REASONING;
use crate::special_tokens::{is_mentioned_at, strip_known_end, strip_start_tokens};
use crate::{ItemErrorKind, PolicyFormat, Role};

/// A prompt and its response.
pub(crate) struct SplitText<'t> {
    pub(crate) prompt: &'t str,
    pub(crate) response: &'t str,
    /// False if the response may start at another place.
    pub(crate) is_certain: bool,
}

/// Number of bytes at the end of a prompt that a text does not have by chance.
const MIN_MATCH_BYTES: usize = 8;

/// Splits a text after the prompt that came with it, or else after the assistant's first header.
pub(crate) fn split_text<'t>(
    text: &'t str,
    prompt: Option<&'t str>,
    format: PolicyFormat,
) -> Result<SplitText<'t>, ItemErrorKind> {
    let after_header =
        || split_after_header(text, format).map_err(|problem| ItemErrorKind::Rendered(problem.to_owned()));
    if let Some(prompt) = prompt
        && !(prompt.is_empty() && is_rendered(text))
        && (format.is_declared() || !begins_answer(prompt))
        && let Some(split) = split_after_prompt(text, prompt)
    {
        if split.leaves_header_to_policy() {
            return Ok(SplitText { is_certain: false, ..after_header()? });
        }
        return Ok(split);
    }
    after_header()
}

/// True for a question with labels, whose last line begins the answer. Further lines would show that it is quoted.
fn begins_answer(prompt: &str) -> bool {
    let Some(template) = find_plain_template(strip_start_tokens(prompt)) else { return false };
    prompt
        .split_once(template.answer)
        .is_some_and(|(_, prefill)| !prefill.is_empty() && !prefill.trim_end().contains('\n'))
}

fn split_after_prompt<'t>(text: &'t str, prompt: &'t str) -> Option<SplitText<'t>> {
    if let Some(response) = text.strip_prefix(prompt) {
        return Some(SplitText { prompt, response, is_certain: true });
    }

    // OpenRLHF cuts the start of a long prompt, and a tokenizer can change its spaces and compose its characters
    let text = strip_start_tokens(text);
    let text_key = text.replace(is_unstable, "");
    let start = strip_start_tokens(prompt);
    let prompt_keys = [start, &String::from_iter(start.nfc())].map(|form| form.replace(is_unstable, ""));
    let overlap = prompt_keys.iter().map(|key| longest_overlap(key.as_bytes(), text_key.as_bytes())).max()?;

    let is_certain = prompt_keys.iter().any(|key| overlap >= key.len().min(MIN_MATCH_BYTES));
    if !is_certain && (find_template(text).is_some() || find_plain_template(text).is_some()) {
        // the text has a whole prompt of its own
        return None;
    }

    let rest = skip_stable_bytes(text, overlap)?;
    let last_spaces = &prompt[prompt.trim_end().len()..];
    let response = rest.strip_prefix(last_spaces).unwrap_or(rest);
    Some(SplitText { prompt, response, is_certain })
}

/// True for whitespace, and for the remains of a character that was cut.
fn is_unstable(character: char) -> bool {
    character.is_whitespace() || character == char::REPLACEMENT_CHARACTER
}

/// Returns the text after a positive number of bytes, in which unstable characters do not count.
fn skip_stable_bytes(text: &str, mut bytes: usize) -> Option<&str> {
    for (position, character) in text.char_indices().filter(|(_, character)| !is_unstable(*character)) {
        bytes = bytes.checked_sub(character.len_utf8())?;
        if bytes == 0 {
            return Some(&text[position + character.len_utf8()..]);
        }
    }
    None
}

/// Returns the length of the longest end of `prompt` with which `text` starts. Source: the prefix function of Knuth,
/// Morris and Pratt, which takes linear time.
fn longest_overlap(prompt: &[u8], text: &[u8]) -> usize {
    let length = prompt.len().min(text.len());
    // UTF-8 never has the byte in the middle, so no match crosses it
    let joined = [&text[..length], &[u8::MAX], &prompt[prompt.len() - length..]].concat();

    let mut borders = vec![0_u32];
    let mut matched = 0;
    for byte in &joined[1..] {
        while matched > 0 && joined[matched] != *byte {
            matched = borders[matched - 1] as usize;
        }
        matched += usize::from(joined[matched] == *byte);
        if borders.len() < length {
            borders.push(matched as u32);
        }
    }
    matched
}

fn split_after_header(text: &str, format: PolicyFormat) -> Result<SplitText<'_>, &'static str> {
    if let Some(policy) = format.policy() {
        let length = policy.prompt.prompt_length(text).ok_or(
            "it has no turn of the assistant in the policy's template: name the policy whose template the \
                    trainer uses; for labels such as User:, set policy_format to plain instead",
        )?;
        let (prompt, response) = text.split_at(length);
        return Ok(SplitText { prompt, response, is_certain: !response.contains(&policy.prompt.header) });
    }

    let template = match format.template {
        Some(declared) => declared,
        None if find_plain_template(strip_start_tokens(text)).is_some() => PolicyTemplate::Plain,
        None => find_template(text)
            .or_else(|| starts_with_label(strip_start_tokens(text)).then_some(PolicyTemplate::Plain))
            .ok_or("it does not start like any known chat template: name the policy, or use template=given")?,
    };
    let header = match template {
        PolicyTemplate::Literal => {
            return Err("with policy_format literal, it must start with a prompt that is also sent apart");
        }
        PolicyTemplate::Plain => assistant_label(text).ok_or("it has no label of the user: check policy_format")?,
        _ => template.empty_prompt()[1],
    };
    let turn = after_first_break(text, template)
        .or_else(|| Some(text.split_once(header)?.1))
        .ok_or("it has no turn of the assistant in the policy's format")?;

    // templates switch reasoning off with an empty block, which a policy can write too
    let after_switch = match template {
        PolicyTemplate::DeepSeek | PolicyTemplate::Glm => {
            NO_REASONING_PREFIXES.iter().find_map(|prefix| turn.trim_start().strip_prefix(prefix))
        }
        _ => turn.strip_prefix(EMPTY_REASONING),
    };
    let response = after_switch.unwrap_or(turn);
    let is_certain = after_switch.is_none() && !response.contains(header);
    Ok(SplitText { prompt: &text[..text.len() - response.len()], response, is_certain })
}

/// Returns the text after the first header of the assistant that follows the end of a turn. A question may quote one.
fn after_first_break(text: &str, template: PolicyTemplate) -> Option<&str> {
    if template == PolicyTemplate::Phi3 {
        let mut headers = text.match_indices(template.empty_prompt()[1]);
        return headers
            .find(|(start, _)| !is_mentioned_at(text, *start))
            .map(|(start, header)| &text[start + header.len()..]);
    }
    let template = HEADER_TEMPLATES.iter().find(|known| known.name == template)?;
    template.breaks(text).find_map(|(_, (role, turn))| (role == Role::Assistant).then_some(turn))
}

impl SplitText<'_> {
    /// True if the prompt ends with a closed turn, and the policy has written the header of its own.
    fn leaves_header_to_policy(&self) -> bool {
        let Some(template) = find_template(self.prompt) else { return false };
        strip_known_end(self.prompt) != self.prompt
            && self.response.trim_start().starts_with(template.empty_prompt()[1])
    }
}
