//! Python's string functions: whitespace, case, escapes, splitting and padding. Positions count characters.

/// True for whitespace in the sense of `str.isspace` and `str.strip`, which is Unicode's property and four more control
/// characters.
pub fn is_space(c: char) -> bool {
    c.is_whitespace() || ('\x1c'..='\x1f').contains(&c)
}

/// `str.isprintable` for one character.
pub(crate) fn is_printable(c: char) -> bool {
    // escape_debug treats combining characters specially at the start of a text, so test the character after another
    c == ' ' || matches!(c, '\'' | '"' | '\\') || format!("a{c}").escape_debug().count() == 2
}

/// `repr(text)`.
pub(crate) fn write_quoted(out: &mut String, text: &str) {
    let quote = if text.contains('\'') && !text.contains('"') { '"' } else { '\'' };

    out.push(quote);
    for c in text.chars() {
        match c {
            '\n' => out.push_str("\\n"),
            '\r' => out.push_str("\\r"),
            '\t' => out.push_str("\\t"),
            '\\' => out.push_str("\\\\"),
            c if c == quote => {
                out.push('\\');
                out.push(c);
            }
            c if is_printable(c) => out.push(c),
            c => out.push_str(&numeric_escape(c)),
        }
    }
    out.push(quote);
}

/// Returns the shortest of Python's numeric escapes for a character.
fn numeric_escape(c: char) -> String {
    match u32::from(c) {
        code @ 0..=0xff => format!("\\x{code:02x}"),
        code @ 0x100..=0xffff => format!("\\u{code:04x}"),
        code => format!("\\U{code:08x}"),
    }
}

/// `escape_non_ascii(value)`, from the result of `repr`.
pub(crate) fn escape_non_ascii(repr: &str) -> String {
    repr.chars().map(|c| if c.is_ascii() { c.to_string() } else { numeric_escape(c) }).collect()
}

/// Escapes a text for HTML.
pub(crate) fn escape_html(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for c in text.chars() {
        match c {
            '&' => out.push_str("&amp;"),
            '<' => out.push_str("&lt;"),
            '>' => out.push_str("&gt;"),
            '\'' => out.push_str("&#39;"),
            '"' => out.push_str("&#34;"),
            c => out.push(c),
        }
    }
    out
}

/// `str.strip`: removes the characters in `chars`, or whitespace, from both ends of a text.
pub(crate) fn strip<'a>(text: &'a str, chars: Option<&str>) -> &'a str {
    strip_end(strip_start(text, chars), chars)
}

/// `str.lstrip`.
pub(crate) fn strip_start<'a>(text: &'a str, chars: Option<&str>) -> &'a str {
    text.trim_start_matches(|c| is_stripped(c, chars))
}

/// `str.rstrip`.
pub(crate) fn strip_end<'a>(text: &'a str, chars: Option<&str>) -> &'a str {
    text.trim_end_matches(|c| is_stripped(c, chars))
}

fn is_stripped(c: char, chars: Option<&str>) -> bool {
    chars.map_or_else(|| is_space(c), |chars| chars.contains(c))
}

/// `str.split`. Without a separator, it splits at runs of whitespace. The separator must not be empty.
pub(crate) fn split<'a>(text: &'a str, separator: Option<&str>, max_splits: usize) -> Vec<&'a str> {
    if let Some(separator) = separator {
        return text.splitn(max_splits.saturating_add(1), separator).collect();
    }

    let mut words = Vec::new();
    let mut rest = strip_start(text, None);
    while words.len() < max_splits
        && let Some((word, tail)) = rest.split_once(is_space)
    {
        words.push(word);
        rest = strip_start(tail, None);
    }
    if !rest.is_empty() {
        words.push(rest);
    }
    words
}

/// `str.rsplit`: like [`split`], but counts the splits from the end.
pub(crate) fn rsplit<'a>(text: &'a str, separator: Option<&str>, max_splits: usize) -> Vec<&'a str> {
    let mut parts = Vec::new();
    if let Some(separator) = separator {
        parts.extend(text.rsplitn(max_splits.saturating_add(1), separator));
    } else {
        let mut rest = strip_end(text, None);
        while parts.len() < max_splits
            && let Some((head, word)) = rest.rsplit_once(is_space)
        {
            parts.push(word);
            rest = strip_end(head, None);
        }
        if !rest.is_empty() {
            parts.push(rest);
        }
    }

    parts.reverse();
    parts
}

/// `str.splitlines`.
pub(crate) fn split_lines(text: &str, keep_ends: bool) -> Vec<&str> {
    const LINE_BREAKS: [char; 10] =
        ['\n', '\r', '\x0b', '\x0c', '\x1c', '\x1d', '\x1e', '\u{85}', '\u{2028}', '\u{2029}'];

    let mut lines = Vec::new();
    let mut rest = text;
    while let Some(offset) = rest.find(LINE_BREAKS) {
        let break_len = rest[offset..].chars().next().map_or(1, char::len_utf8);
        let end = if rest[offset..].starts_with("\r\n") { offset + 2 } else { offset + break_len };
        lines.push(&rest[..if keep_ends { end } else { offset }]);
        rest = &rest[end..];
    }

    if !rest.is_empty() {
        lines.push(rest);
    }
    lines
}

/// `str.title`: a letter becomes lower case after another letter, otherwise upper case.
pub(crate) fn title(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    let mut in_word = false;
    for c in text.chars() {
        if in_word {
            out.extend(c.to_lowercase());
        } else {
            out.extend(to_title_case(c));
        }
        in_word = is_cased(c);
    }
    out
}

/// `str.capitalize`.
pub(crate) fn capitalize(text: &str) -> String {
    let mut chars = text.chars();
    let Some(first) = chars.next() else { return String::new() };
    to_title_case(first).into_iter().collect::<String>() + &chars.as_str().to_lowercase()
}

/// Converts a character to title case. It differs from upper case only for digraphs and ligatures.
fn to_title_case(c: char) -> Vec<char> {
    match c {
        '\u{1c4}'..='\u{1c6}' => vec!['\u{1c5}'],
        '\u{1c7}'..='\u{1c9}' => vec!['\u{1c8}'],
        '\u{1ca}'..='\u{1cc}' => vec!['\u{1cb}'],
        '\u{1f1}'..='\u{1f3}' => vec!['\u{1f2}'],
        // only the first letter of a ligature becomes upper case
        'ß' | '\u{587}' | '\u{fb00}'..='\u{fb17}' => {
            let mut upper = c.to_uppercase();
            upper.next().into_iter().chain(upper.flat_map(char::to_lowercase)).collect()
        }
        _ => c.to_uppercase().collect(),
    }
}

fn is_cased(c: char) -> bool {
    c.is_lowercase() || c.is_uppercase() || matches!(c, '\u{1c5}' | '\u{1c8}' | '\u{1cb}' | '\u{1f2}')
}

/// `str.islower` and `str.isupper`: at least one letter has this case, and none has the other.
pub(crate) fn has_only_case(text: &str, has_case: fn(char) -> bool) -> bool {
    text.chars().any(has_case) && text.chars().all(|c| has_case(c) || !is_cased(c))
}

/// `str.isidentifier`.
pub(crate) fn is_identifier(text: &str) -> bool {
    text.starts_with(|c: char| c.is_alphabetic() || c == '_') && text.chars().all(|c| c.is_alphanumeric() || c == '_')
}

/// `str.isdecimal` for one character.
pub(crate) fn is_decimal(c: char) -> bool {
    c.is_numeric() && !is_non_decimal_number(c)
}

/// `str.isdigit` for one character.
pub(crate) fn is_digit(c: char) -> bool {
    is_decimal(c) || (c.is_numeric() && is_script_digit(c))
}

/// True for superscript, subscript and circled digits. Python counts them as digits, but not as decimals.
fn is_script_digit(c: char) -> bool {
    matches!(c, '²' | '³' | '¹' | '\u{2070}' | '\u{2074}'..='\u{2079}' | '\u{2080}'..='\u{2089}' | '\u{2460}'..='\u{2468}' | '\u{24ea}')
}

/// True for numeric characters that are not decimal digits: fractions, Roman numerals, circled numbers.
fn is_non_decimal_number(c: char) -> bool {
    is_script_digit(c)
        || matches!(c, '¼'..='¾' | '\u{2150}'..='\u{218b}' | '\u{2460}'..='\u{249b}' | '\u{24ea}'..='\u{24ff}' | '\u{2776}'..='\u{2793}')
        || matches!(c, '\u{3007}' | '\u{3021}'..='\u{3029}' | '\u{3192}'..='\u{3195}' | '\u{3220}'..='\u{3229}' | '\u{3280}'..='\u{3289}')
}

/// `str.casefold`.
pub(crate) fn fold_case(text: &str) -> String {
    let fold = |c: char| -> Vec<char> {
        match c {
            'ς' => vec!['σ'],
            'ſ' => vec!['s'],
            'ẞ' => vec!['s', 's'],
            // ligatures are split into their letters
            c if c.is_lowercase() && c.to_uppercase().len() > 1 => {
                c.to_uppercase().flat_map(char::to_lowercase).collect()
            }
            c => c.to_lowercase().collect(),
        }
    };
    text.chars().flat_map(fold).collect()
}

/// `str.swapcase`.
pub(crate) fn swap_case(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for c in text.chars() {
        if c.is_uppercase() {
            out.extend(c.to_lowercase());
        } else if c.is_lowercase() {
            out.extend(c.to_uppercase());
        } else {
            out.push(c);
        }
    }
    out
}

/// `str.istitle`: there is a word, and only the first letter of each word is a capital.
pub(crate) fn is_title(text: &str) -> bool {
    let mut in_word = false;
    for c in text.chars() {
        let is_capital = c.is_uppercase() || (is_cased(c) && !c.is_lowercase());
        if is_cased(c) && is_capital == in_word {
            return false;
        }
        in_word = is_cased(c);
    }
    text.chars().any(is_cased)
}

/// The side of a text that is padded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Pad {
    Left,
    Right,
    Both,
}

/// Pads a text to `width` characters.
pub(crate) fn pad(text: &str, width: usize, fill: char, side: Pad) -> String {
    let length = text.chars().count();
    let padding = width.saturating_sub(length);
    let left_padding = match side {
        Pad::Left => padding,
        Pad::Right => 0,
        // if the padding is odd, Python puts the extra character left for an odd width
        Pad::Both => padding / 2 + (padding & width & 1),
    };

    let fills = |count: usize| std::iter::repeat_n(fill, count);
    fills(left_padding).chain(text.chars()).chain(fills(padding - left_padding)).collect()
}

/// `str.expandtabs`.
pub(crate) fn expand_tabs(text: &str, tab_size: usize) -> String {
    let mut out = String::with_capacity(text.len());
    let mut column = 0;
    for c in text.chars() {
        match c {
            '\t' => {
                let blanks = if tab_size == 0 { 0 } else { tab_size - column % tab_size };
                out.extend(std::iter::repeat_n(' ', blanks));
                column += blanks;
            }
            '\n' | '\r' => {
                out.push(c);
                column = 0;
            }
            _ => {
                out.push(c);
                column += 1;
            }
        }
    }
    out
}

/// Returns the first `count` characters of a text.
pub(crate) fn first_chars(text: &str, count: usize) -> &str {
    text.char_indices().nth(count).map_or(text, |(offset, _)| &text[..offset])
}
