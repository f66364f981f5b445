//! Converts the source of a Jinja template for minijinja: line ends, escapes in string literals, and the tags that
//! transformers adds.

/// Converts a template's source so that minijinja reads it as Jinja does.
///
/// - `\r\n` and `\r` become line ends.
/// - String literals get Python's escapes.
/// - `{% generation %}` and `{% endgeneration %}` become `{% with %}`. transformers adds these tags to mark the
///   assistant's text. They print it unchanged and have their own scope for variables, as `{% with %}` does.
///
/// # Errors
/// An unsupported escape, with its line.
pub(crate) fn normalize(template: &str) -> Result<String, String> {
    let template = template.replace("\r\n", "\n").replace('\r', "\n");

    let mut out = String::with_capacity(template.len());
    let mut rest = template.as_str();
    let mut in_raw = false;
    while let Some(start) = ["{%", "{{", "{#"].into_iter().filter_map(|opening| rest.find(opening)).min() {
        out.push_str(&rest[..start]);
        let (block, after) = split_block(&rest[start..], in_raw);
        rest = after;

        let tag = tag_name(block);
        match tag {
            "raw" => in_raw = true,
            "endraw" => in_raw = false,
            _ => {}
        }

        let is_code = !in_raw && !block.starts_with("{#");
        match tag {
            "generation" if is_code => out.push_str(&block.replace("generation", "with")),
            "endgeneration" if is_code => out.push_str(&block.replace("endgeneration", "endwith")),
            _ if is_code && block.contains('\\') => {
                let line = 1 + out.matches('\n').count();
                rewrite_literals(&mut out, block).map_err(|escape| format!("line {line}: the escape {escape}"))?;
            }
            _ => out.push_str(block),
        }

        // minijinja removes the line end after this tag, but Jinja does not
        if tag == "raw" && rest.starts_with('\n') && !block.ends_with("-%}") {
            out.push('\n');
        }
    }
    out.push_str(rest);
    Ok(out)
}

/// Splits a text after the tag, expression or comment at its start. In a raw section only tags count, so other blocks
/// end with their opening braces.
fn split_block(text: &str, in_raw: bool) -> (&str, &str) {
    let length = match &text[..2] {
        "{%" => block_length(text, "%}"),
        _ if in_raw => 2,
        "{#" => text.find("#}").map_or(text.len(), |end| end + 2),
        _ => block_length(text, "}}"),
    };
    text.split_at(length)
}

/// Returns the content of a tag such as `{%- raw %}`; empty for other blocks.
fn tag_name(block: &str) -> &str {
    let content = block.strip_prefix("{%").and_then(|block| block.strip_suffix("%}")).unwrap_or_default();
    content.trim_matches(['-', '+']).trim()
}

/// Returns the length of a block including its end, ignoring ends inside string literals and brackets.
fn block_length(block: &str, end: &str) -> usize {
    let mut open_quote = None;
    let mut escaped = false;
    let mut depth = 0usize;

    for (offset, c) in block.char_indices().skip(2) {
        match open_quote {
            Some(_) if escaped => escaped = false,
            Some(_) if c == '\\' => escaped = true,
            Some(quote) if c == quote => open_quote = None,
            Some(_) => {}
            None if c == '"' || c == '\'' => open_quote = Some(c),
            None if depth == 0 && block[offset..].starts_with(end) => return offset + end.len(),
            None if "([{".contains(c) => depth += 1,
            None if ")]}".contains(c) => depth = depth.saturating_sub(1),
            None => {}
        }
    }
    block.len()
}

/// Writes a block with its string literals escaped for minijinja, which needs escapes only for backslashes and quotes.
fn rewrite_literals(out: &mut String, block: &str) -> Result<(), String> {
    let mut rest = block;
    while let Some(start) = rest.find(['"', '\'']) {
        let quote = if rest[start..].starts_with('"') { '"' } else { '\'' };
        out.push_str(&rest[..=start]);
        rest = &rest[start + 1..];

        while let Some(c) = rest.chars().next() {
            rest = &rest[c.len_utf8()..];
            if c == quote {
                out.push(c);
                break;
            }

            let decoded = if c == '\\' { take_escape(&mut rest)? } else { Some(c) };
            match decoded {
                Some(c) if c == '\\' || c == quote => out.extend(['\\', c]),
                Some(c) => out.push(c),
                None => {}
            }
        }
    }
    out.push_str(rest);
    Ok(())
}

/// Takes the escape that follows a backslash from `rest`, and decodes it like Python. An escaped line end yields
/// nothing. A backslash that starts no escape stands for itself.
fn take_escape(rest: &mut &str) -> Result<Option<char>, String> {
    let Some(letter) = rest.chars().next() else { return Ok(Some('\\')) };
    let decoded = match letter {
        '\n' => None,
        '\\' | '\'' | '"' => Some(letter),
        'a' => Some('\x07'),
        'b' => Some('\x08'),
        'f' => Some('\x0c'),
        'n' => Some('\n'),
        'r' => Some('\r'),
        't' => Some('\t'),
        'v' => Some('\x0b'),
        '0'..='7' => return take_octal_escape(rest, letter).map(Some),
        'x' => return take_hex_escape(rest, letter, 2).map(Some),
        'u' => return take_hex_escape(rest, letter, 4).map(Some),
        'U' => return take_hex_escape(rest, letter, 8).map(Some),
        'N' => return Err("\\N is not implemented".to_owned()),
        _ => return Ok(Some('\\')),
    };

    *rest = &rest[letter.len_utf8()..];
    Ok(decoded)
}

/// Takes up to three octal digits.
fn take_octal_escape(rest: &mut &str, first_digit: char) -> Result<char, String> {
    let length = rest.bytes().take(3).take_while(|byte| (b'0'..=b'7').contains(byte)).count();
    let (digits, tail) = rest.split_at(length);
    *rest = tail;
    parse_code_point(first_digit, digits, 8)
}

/// Takes the letter of an escape and the `length` hexadecimal digits after it.
fn take_hex_escape(rest: &mut &str, letter: char, length: usize) -> Result<char, String> {
    let digits = rest.get(1..=length).filter(|digits| digits.bytes().all(|byte| byte.is_ascii_hexdigit()));
    let digits = digits.ok_or_else(|| format!("\\{letter} wants {length} digits"))?;
    *rest = &rest[1 + length..];
    parse_code_point(letter, digits, 16)
}

/// Returns the character with this number. `letter` names the escape in the error.
fn parse_code_point(letter: char, digits: &str, base: u32) -> Result<char, String> {
    let character = u32::from_str_radix(digits, base).ok().and_then(char::from_u32);
    character.ok_or_else(|| format!("\\{letter}{digits} is not a character"))
}
