//! Turns the bytes of a TOML file into a text that is safe to parse.

use toml_parser::Source;
use toml_parser::lexer::TokenKind;

/// A problem with the text of a file.
pub(crate) struct TextError {
    /// The number of the line, from 1.
    pub(crate) line: usize,
    pub(crate) reason: &'static str,
}

/// Maximum depth of tables and lists.
const MAX_DEPTH: usize = 64;

/// Decodes UTF-8, or the UTF-16 of PowerShell's `>` and of Notepad's "Unicode".
///
/// A file does not tell in which code page Windows has saved it. So other bytes may stand only in comments.
pub(crate) fn decode(bytes: Vec<u8>) -> Result<String, TextError> {
    let decoded = match bytes[..] {
        [0xff, 0xfe, ..] | [1..0x80, 0, ..] => decode_utf16(&bytes, u16::from_le_bytes),
        [0xfe, 0xff, ..] | [0, 1..0x80, ..] => decode_utf16(&bytes, u16::from_be_bytes),
        _ => String::from_utf8(bytes).map_err(|error| String::from_utf8_lossy(error.as_bytes()).into_owned()),
    };

    decoded.or_else(|lossy| {
        for token in Source::new(&lossy).lex().filter(|token| token.kind() != TokenKind::Comment) {
            let start = token.span().start();
            if let Some(offset) = lossy[start..token.span().end()].find(char::REPLACEMENT_CHARACTER) {
                let reason = "a letter is in an unknown encoding: save the file as UTF-8";
                return Err(TextError { line: line_at(&lossy, start + offset), reason });
            }
        }
        Ok(lossy)
    })
}

/// Returns the text. An error has it with replacement characters.
fn decode_utf16(bytes: &[u8], to_unit: fn([u8; 2]) -> u16) -> Result<String, String> {
    // half a unit at the end becomes a lone surrogate
    let units = bytes.chunks(2).map(|pair| pair.try_into().map_or(0xd800, to_unit));
    let units: Vec<_> = units.skip_while(|unit| *unit == 0xfeff).collect();
    String::from_utf16(&units).map_err(|_| String::from_utf16_lossy(&units))
}

/// Refuses a text whose values would overflow the stack. The parser limits brackets and the dots of one key, but each
/// level of `a.a.a = { a.a.a = { ... } }` has both.
pub(crate) fn check_depth(text: String) -> Result<String, TextError> {
    // the token that closes each open bracket, and the depth within it
    let mut open: Vec<(TokenKind, usize)> = Vec::new();
    let mut depth = 0;
    for token in Source::new(&text).lex() {
        match token.kind() {
            TokenKind::Dot => depth += 1,
            kind @ (TokenKind::LeftCurlyBracket | TokenKind::LeftSquareBracket) => {
                depth += 1;
                let is_curly = kind == TokenKind::LeftCurlyBracket;
                open.push((if is_curly { TokenKind::RightCurlyBracket } else { TokenKind::RightSquareBracket }, depth));
            }
            TokenKind::Comma => depth = open.last().map_or(0, |(_, within)| *within),
            TokenKind::Newline if open.is_empty() => depth = 0,
            kind => drop(open.pop_if(|(closing, _)| *closing == kind)),
        }
        if depth > MAX_DEPTH {
            let reason = "the tables and lists are nested too deeply: look for a bracket that is not closed";
            return Err(TextError { line: line_at(&text, token.span().start()), reason });
        }
    }
    Ok(text)
}

/// Returns the number of the line with this byte, from 1.
pub(crate) fn line_at(text: &str, offset: usize) -> usize {
    1 + text.bytes().take(offset).filter(|byte| *byte == b'\n').count()
}
