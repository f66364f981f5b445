//! Splits a text at tags such as `<think>` and `[THINK]`. Templates cut texts there, and test whether a text starts or
//! ends with one. So markers go between the tags, and inside of any whitespace.

use std::ops::Range;

use crate::reasoning::REASONING_TAGS;

/// Maximum length of a tag in bytes.
const MAX_TAG_BYTES: usize = 40;
/// Number of tags in a text after which only those of reasoning count. Markers would multiply the size of HTML.
const MAX_TAGS: usize = 16;

/// A run of text between tags, without whitespace at its ends. It is never empty.
pub(super) struct Passage {
    pub(super) range: Range<usize>,
    pub(super) is_reasoning: bool,
}

struct FoundTag {
    range: Range<usize>,
    effect: TagEffect,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum TagEffect {
    OpensReasoning,
    ClosesReasoning,
    None,
}

/// Returns the passages of a text, in order.
pub(super) fn split_at_tags(text: &str) -> Vec<Passage> {
    let tags = find_tags(text);
    let first_effect = tags.iter().map(|tag| tag.effect).find(|effect| *effect != TagEffect::None);

    // the policy's template may have opened the block as part of the prompt
    let mut is_reasoning = first_effect == Some(TagEffect::ClosesReasoning);
    let mut passages = Vec::new();
    let mut start = 0;
    for FoundTag { range, effect } in tags {
        passages.extend(trimmed_passage(text, start..range.start, is_reasoning));
        start = range.end;
        if effect != TagEffect::None {
            is_reasoning = effect == TagEffect::OpensReasoning;
        }
    }
    passages.extend(trimmed_passage(text, start..text.len(), is_reasoning));

    // an answer such as [A] only looks like a tag
    if passages.is_empty() && first_effect.is_none() {
        passages.extend(trimmed_passage(text, 0..text.len(), false));
    }
    passages
}

fn trimmed_passage(text: &str, range: Range<usize>, is_reasoning: bool) -> Option<Passage> {
    let words = text[range.clone()].trim_start();
    let start = range.end - words.len();
    (!words.is_empty()).then(|| Passage { range: start..start + words.trim_end().len(), is_reasoning })
}

fn find_tags(text: &str) -> Vec<FoundTag> {
    let mut tags = Vec::new();
    for start in memchr::memchr2_iter(b'<', b'[', text.as_bytes()) {
        let Some(tag) = leading_tag(&text[start..]) else { continue };
        let effect = match REASONING_TAGS.iter().find(|pair| pair.contains(&tag)) {
            Some([open, _]) if tag == *open => TagEffect::OpensReasoning,
            Some(_) => TagEffect::ClosesReasoning,
            None if tags.len() < MAX_TAGS => TagEffect::None,
            None => continue,
        };
        tags.push(FoundTag { range: start..start + tag.len(), effect });
    }
    tags
}

/// Returns the tag at the start of a text that starts with a bracket. A tag has no whitespace and no other brackets.
fn leading_tag(text: &str) -> Option<&str> {
    let close = if text.starts_with('<') { b'>' } else { b']' };
    let mut bytes = text.bytes().enumerate().take(MAX_TAG_BYTES).skip(1);
    let (end, byte) = bytes.find(|(_, byte)| byte.is_ascii_whitespace() || b"<>[]".contains(byte))?;
    (byte == close).then(|| &text[..=end])
}
