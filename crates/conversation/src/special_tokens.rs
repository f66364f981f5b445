//! Finds the special tokens of a policy in a text. Its tokenizer is not at hand, so they are recognised by their form,
//! also those of templates that cannot be parsed.

/// Tokens that can precede the first message.
const START_TOKENS: [&str; 6] =
    ["<bos>", "<s>", "<|begin_of_text|>", "<|startoftext|>", "<|endoftext|>", "<｜begin▁of▁sentence｜>"];
/// Tokens that can follow the last message.
pub(crate) const END_TOKENS: [&str; 5] = ["<eos>", "</s>", "<|end_of_text|>", "<|endoftext|>", "<｜end▁of▁sentence｜>"];
/// Tokens with which a policy ends its turn. GLM writes the role of the next one.
const TURN_ENDS: [&str; 16] = [
    "<|im_end|>", "<|eot_id|>", "<|eom_id|>", "<|eot|>", "<|eom|>", "<end_of_turn>", "<turn|>", "<|end|>",
    "<|return|>", "<|call|>", "<|user|>", "<|observation|>", "<|END_OF_TURN_TOKEN|>", "<end_of_utterance>",
    "<seed:eos>", "[e~[",
];

/// The end tokens of templates that are not parsed, if their names do not have the usual form.
const OTHER_ENDS: [&str; 5] = ["<|content_model_end_sampling|>", "<SPECIAL_12>", "</longcat_s>", "<eoa>", "<|stop|>"];
/// The last words in the names of end tokens, as in `<|eos|>`.
const END_WORDS: [&str; 4] = ["eos", "eot", "eom", "eod"];
/// The things that end tokens end, as in `<|end_of_turn|>` and `<|role_end|>`. Others are content, such as a box.
const ENDED_UNITS: [&str; 11] =
    ["turn", "text", "message", "msg", "sentence", "sequence", "utterance", "assistant", "role", "im", "chat"];
/// Tokens that fill a batch after an end token.
pub(crate) const PADDING: [&str; 7] =
    ["<｜▁pad▁｜>", "<unk>", "[PAD]", "<|vision_pad|>", "<pad>", "<|pad|>", "<|finetune_right_pad_id|>"];

/// Names of the assistant in templates, in lower case.
const ASSISTANT_NAMES: [&str; 5] = ["assistant", "model", "chatbot", "bot", "ai"];
/// Starts of the assistant's turn that do not have the usual form: those of Mistral, MiniMax, Ling and OpenChat.
const IRREGULAR_HEADERS: [&str; 4] = ["[/INST]", "]~b]ai", "<role>ASSISTANT</role>", "<|end_of_turn|>GPT4 Correct"];

const MAX_TOKEN_CHARS: usize = 48;
const BARS: [char; 2] = ['|', '｜'];

/// A word in brackets that may be a special token, with the text around it.
struct Token<'t> {
    before: &'t str,
    text: &'t str,
    after: &'t str,
}

/// Returns a token which shows that a chat template has rendered the text: one that starts a turn of the assistant, or
/// the first of several with which the text starts. A sentence that only mentions such tokens has none.
pub(crate) fn find_marker(text: &str) -> Option<&str> {
    if let Some(header) = tokens(text).find(|token| token.starts_assistant_turn() && !token.is_mentioned()) {
        return Some(header.text);
    }

    let first = Token::at(text.trim_start(), 0)?;
    let is_template = first.has_bars() && tokens(first.after).any(|next| next.has_bars() && !next.is_mentioned());
    is_template.then_some(first.text)
}

/// True if a text starts with a special token, and a chat template has rendered it.
pub(crate) fn starts_with_markup(text: &str) -> bool {
    let text = text.trim_start();
    let first_word = text.split(['>', ']', ' ', '\n']).find(|word| !word.is_empty()).unwrap_or_default();
    // a tag of HTML or a heading in brackets has none of these
    let is_token = text.starts_with(['<', '[', ']', '〈'])
        && (first_word.contains(['|', '_', '~', ':']) || !first_word.is_ascii());
    let is_known = text.starts_with("[INST]") || text.starts_with("[gMASK]") || strip_start_tokens(text) != text;
    (is_token || is_known) && find_marker(text).is_some()
}

/// True if the token at this byte is a word in a sentence.
pub(crate) fn is_mentioned_at(text: &str, start: usize) -> bool {
    Token::at(text, start).is_some_and(|token| token.is_mentioned())
}

/// Replaces each word in brackets that may be a special token. The text should be short.
pub fn replace_markers(text: &str, replacement: &str) -> String {
    tokens(text).fold(text.to_owned(), |text, token| text.replacen(token.text, replacement, 1))
}

/// Removes the known tokens that precede the first message.
pub fn strip_start_tokens(text: &str) -> &str {
    let mut text = text.trim_start();
    while let Some(rest) = START_TOKENS.iter().find_map(|token| text.strip_prefix(token)) {
        text = rest.trim_start();
    }
    text
}

/// Removes the tokens that a tokenizer or trainer appended to the last message.
pub(crate) fn strip_end_tokens(mut text: &str) -> &str {
    while let Some(rest) = END_TOKENS.iter().find_map(|token| text.trim_end().strip_suffix(token)) {
        text = rest;
    }
    text
}

/// Removes the known tokens that end a turn and the text.
pub(crate) fn strip_known_end(text: &str) -> &str {
    let text = strip_end_tokens(text);
    TURN_ENDS.iter().find_map(|token| text.trim_end().strip_suffix(token)).unwrap_or(text)
}

/// Removes the tokens with which a policy has ended a response that was decoded with its special tokens.
pub(crate) fn strip_turn_end(response: &str) -> &str {
    let stripped = strip_response_end(response);
    if stripped.len() < response.len() || !stripped.trim_end().ends_with(['>', ']']) {
        return stripped;
    }

    if let Some(content) = response.trim_end().strip_suffix("</assistant>")
        && !content.contains("<assistant")
    {
        return content;
    }

    // tokens of the content come in pairs, such as those around a box, so an odd one at the end is an end token
    match tokens(response).filter(Token::has_bars).enumerate().last() {
        Some((index, last)) if index % 2 == 0 && last.after.trim().is_empty() => last.before,
        _ => response,
    }
}

/// Removes one end token and its padding from a response of any origin. Other tokens may be the ends of its steps.
pub fn strip_response_end(response: &str) -> &str {
    if !response.trim_end().ends_with(['>', ']', '[']) {
        return response;
    }

    // HTML strikes out text with <s> and </s>
    let mut tags = response.rmatch_indices('<').map(|(start, _)| &response[start..]);
    let last_strike = tags.find(|tag| tag.starts_with("<s>") || tag.starts_with("<s "));
    let after_html = last_strike.and_then(|tag| tag.split_once("</s>"));
    let mut tail = after_html.map_or(response, |(_, rest)| rest);
    let start = response.len() - tail.len();

    let mut length = response.len();
    let mut removed_ends = Vec::new();
    while let Some(token) = final_end_token(tail.trim_end()) {
        tail = &tail[..tail.trim_end().len() - token.len()];
        if PADDING.contains(&token) || removed_ends.contains(&token) {
            continue;
        }

        length = start + tail.len();
        removed_ends.push(token);
        // the token that ends a text may be padding after the one that ends a turn
        if !END_TOKENS.contains(&token) {
            break;
        }
    }
    &response[..length]
}

/// True if a text ends with a token that the reader would guess to be an end token.
pub fn has_end_token(text: &str) -> bool {
    strip_response_end(text).len() < text.len()
}

/// Returns the end token or the padding with which a text ends.
fn final_end_token(text: &str) -> Option<&str> {
    let mut known = END_TOKENS.iter().chain(&TURN_ENDS).chain(&OTHER_ENDS).chain(&PADDING);
    if let Some(token) = known.find(|token| text.ends_with(**token)) {
        return Some(token);
    }

    let token = Token::at(text, memchr::memrchr2(b'<', b'[', text.as_bytes())?)?;
    (token.after.is_empty() && token.has_end_name()).then_some(token.text)
}

fn tokens(text: &str) -> impl Iterator<Item = Token<'_>> {
    memchr::memchr3_iter(b'<', b'[', b']', text.as_bytes()).filter_map(|start| Token::at(text, start))
}

fn is_assistant(word: &str) -> bool {
    ASSISTANT_NAMES.iter().any(|name| name.eq_ignore_ascii_case(word))
}

// === impl Token ===

impl<'t> Token<'t> {
    /// Returns the token that starts at this byte: `<name>`, `<|name|>`, `[|name|]` or an irregular header.
    fn at(text: &'t str, start: usize) -> Option<Self> {
        let (before, rest) = text.split_at(start);
        if let Some(header) = IRREGULAR_HEADERS.iter().find(|header| rest.starts_with(**header)) {
            return Some(Self { before, text: header, after: &rest[header.len()..] });
        }

        let close = match rest.as_bytes() {
            [b'<', ..] => '>',
            [b'[', b'|', ..] => ']',
            _ => return None,
        };
        let mut characters = rest.char_indices().take(MAX_TOKEN_CHARS).skip(1);
        let (end, last) = characters.find(|(_, next)| !next.is_ascii_alphanumeric() && !"|｜_▁:".contains(*next))?;
        // code has operators such as `<|>` and arrays such as `[|x|]`
        if last != close || rest[..end].bytes().filter(u8::is_ascii_alphabetic).count() < 2 {
            return None;
        }
        Some(Self { before, text: &rest[..=end], after: &rest[end + 1..] })
    }

    fn has_bars(&self) -> bool {
        self.text.contains(BARS)
    }

    /// True if the name says that the token ends a turn. Without bars it may be a tag of XML.
    fn has_end_name(&self) -> bool {
        if !self.has_bars() && !self.text.starts_with("<end_of_") {
            return false;
        }

        let name = self.text.to_ascii_lowercase();
        let mut words: Vec<_> = name.split(|next: char| !next.is_ascii_alphabetic()).collect();
        words.retain(|word| !["", "token"].contains(word));

        let joined = words.concat();
        let unit = joined.strip_prefix("endof").or(joined.strip_prefix("end")).or(joined.strip_suffix("end"));
        unit.is_some_and(|unit| ENDED_UNITS.contains(&unit))
            || words.last().is_some_and(|word| END_WORDS.contains(word))
    }

    fn starts_assistant_turn(&self) -> bool {
        if IRREGULAR_HEADERS.contains(&self.text) {
            return true;
        }

        // without bars it may be a tag of XML, unless the turn is still open
        if ["<assistant>", "<AI>"].contains(&self.text) {
            return ["", "<think>", "<think>\n", "</think>"].contains(&self.after.trim_start());
        }
        if self.has_bars() && self.text.split(|next: char| !next.is_ascii_alphabetic()).any(is_assistant) {
            return true;
        }
        (self.has_bars() || self.text.contains(['_', ':'])) && self.precedes_assistant_name()
    }

    /// True for the token of a header such as `<|start|>assistant`.
    fn precedes_assistant_name(&self) -> bool {
        let header = self.after.trim_start();
        let rest = header.trim_start_matches(|next: char| next.is_ascii_alphabetic());
        let is_whole = ["", ":", ": "].contains(&rest) || rest.starts_with('\n') || rest.starts_with("<|");
        is_whole && is_assistant(&header[..header.len() - rest.len()])
    }

    /// True if the token is a word in a sentence.
    fn is_mentioned(&self) -> bool {
        let starts_word = self.before.is_empty() || self.before.ends_with([' ', '`', '"', '\'', '(']);
        let ends_word = self.after.starts_with([' ', '`', '"', '\'', ')', '.', ',', '?']);
        starts_word && ends_word && !self.after.trim_start().is_empty()
    }
}
