//! The fields and the tags in which messages have their reasoning.

/// The fields that contain a message's reasoning, in order of precedence. Templates read the first.
pub const REASONING_FIELDS: [&str; 3] = ["reasoning_content", "thinking", "reasoning"];
/// Fields in which some servers repeat the reasoning of [`REASONING_FIELDS`], or return it instead.
pub(crate) const OTHER_REASONING_FIELDS: [&str; 4] = ["reasoningContent", "reasoning_text", "thought", "thoughts"];
/// The field that the reader sets if a message came with reasoning that it cannot hold, such as encrypted reasoning.
pub(crate) const OMITTED_REASONING: &str = "omitted_reasoning";
/// Text that Qwen's templates add before an answer without reasoning.
pub const EMPTY_REASONING: &str = "<think>\n\n</think>\n\n";
/// The spaces and line breaks around reasoning that are a template's layout.
pub(crate) const MAX_LAYOUT_SPACES: usize = 8;
/// The tags with which templates open a block of reasoning, and those that close it.
pub const REASONING_TAGS: [[&str; 2]; 4] = [THINK_TAGS, MISTRAL_TAGS, SEED_TAGS, THOUGHT_TAGS];
/// These tags, and the channels in which other templates reason.
pub const ALL_REASONING_TAGS: [[&str; 2]; 6] =
    [THINK_TAGS, MISTRAL_TAGS, SEED_TAGS, THOUGHT_TAGS, GEMMA_TAGS, ANALYSIS_TAGS];

pub(crate) const THINK_TAGS: [&str; 2] = ["<think>", "</think>"];
pub(crate) const MISTRAL_TAGS: [&str; 2] = ["[THINK]", "[/THINK]"];
const SEED_TAGS: [&str; 2] = ["<seed:think>", "</seed:think>"];
const THOUGHT_TAGS: [&str; 2] = ["<thought>", "</thought>"];
pub(crate) const GEMMA_TAGS: [&str; 2] = ["<|channel>thought", "<channel|>"];

/// The channel in which gpt-oss reasons, and the text around its messages.
pub(crate) const ANALYSIS_CHANNEL: &str = "analysis";
pub(crate) const ANALYSIS_TAGS: [&str; 2] =
    ["<|channel|>analysis<|message|>", "<|end|><|start|>assistant<|channel|>final<|message|>"];

/// An opening or a closing tag in a text.
pub(crate) struct FoundTag<'t> {
    pub(crate) position: usize,
    pub(crate) opens: bool,
    /// The text after it.
    pub(crate) after: &'t str,
}

/// Like `split_once`, with a vectorized search, because reasoning can be long.
pub(crate) fn split_at_tag<'t>(text: &'t str, tag: &str) -> Option<(&'t str, &'t str)> {
    let position = memchr::memmem::find(text.as_bytes(), tag.as_bytes())?;
    Some((&text[..position], &text[position + tag.len()..]))
}

/// True if a closing tag between these texts is quoted: `Write "</think>" last.`, or `Close it with </think>`.
///
/// Reasoning ends as in `Hm.\n</think>` and `Hm. </think> 4`.
pub(crate) fn is_quotation(before: &str, after: &str) -> bool {
    let has_marks = ['`', '"', '\''].into_iter().any(|mark| before.ends_with(mark) && after.starts_with(mark));
    has_marks || (before.ends_with(' ') && after.trim().is_empty())
}

/// Finds tags that start with `<` or `[`, such as [`ALL_REASONING_TAGS`], in one pass over a text.
pub(crate) fn find_tags<'t>(text: &'t str, tags: &'static [[&str; 2]]) -> impl Iterator<Item = FoundTag<'t>> {
    memchr::memchr2_iter(b'<', b'[', text.as_bytes()).filter_map(move |position| {
        let mut candidates = tags.iter().flat_map(|[open, close]| [(open, true), (close, false)]);
        candidates
            .find_map(|(tag, opens)| Some(FoundTag { position, opens, after: text[position..].strip_prefix(tag)? }))
    })
}
