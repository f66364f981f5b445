//! Estimates the memory of JSON once it is parsed, without parsing it. Two bytes of a list become a value of 72.

/// Maximum memory of the parsed tool calls, tools, documents and other JSON fields of an item.
pub const MAX_ITEM_JSON_BYTES: usize = 32 << 20;

/// Memory of a `serde_json::Value` whose objects keep their order.
pub const VALUE_BYTES: usize = 72;
/// Memory of a key, with its hash and its allocation.
const KEY_BYTES: usize = 64;
/// Memory of a list or an object that is not empty. It begins with room for four values.
const CONTAINER_BYTES: usize = 4 * VALUE_BYTES;

/// Returns the memory of parsed JSON, beyond the bytes of its texts. A string that holds JSON counts as parsed too, as
/// the arguments of a tool call are. For invalid JSON the result is arbitrary.
pub fn estimate_json_bytes(json: &[u8]) -> usize {
    let mut bytes = 0;
    let mut rest = json;
    while let Some(quote) = rest.iter().position(|byte| *byte == b'"') {
        bytes += punctuation_cost(&rest[..quote]);

        let (text, after) = split_string(&rest[quote + 1..]);
        if holds_json(text) {
            bytes += punctuation_cost(text);
        }
        rest = after;
    }
    bytes + punctuation_cost(rest)
}

fn punctuation_cost(json: &[u8]) -> usize {
    let mut bytes = 0;
    for (index, byte) in json.iter().enumerate() {
        bytes += match byte {
            b',' => VALUE_BYTES,
            b':' => KEY_BYTES,
            b'[' | b'{' if !matches!(json.get(index + 1), Some(b']' | b'}')) => CONTAINER_BYTES,
            _ => 0,
        };
    }
    bytes
}

/// Splits at the quote that ends a string.
fn split_string(json: &[u8]) -> (&[u8], &[u8]) {
    let mut index = 0;
    while index < json.len() {
        match json[index] {
            b'"' => return (&json[..index], &json[index + 1..]),
            b'\\' => index += 2,
            _ => index += 1,
        }
    }
    (json, &[])
}

/// Returns true if the escaped text of a string may be a list or an object.
fn holds_json(mut text: &[u8]) -> bool {
    while let [b' ', rest @ ..] | [b'\\', b'n' | b'r' | b't', rest @ ..] = text {
        text = rest;
    }
    while let [rest @ .., b' '] | [rest @ .., b'\\', b'n' | b'r' | b't'] = text {
        text = rest;
    }

    // any character may be written as its code
    matches!(text, [b'[' | b'{', ..] | [b'\\', b'u', b'0', b'0', ..])
        && matches!(text, [.., b']' | b'}'] | [.., b'\\', b'u', b'0', b'0', _, _])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_count_also_within_strings_and_prose_does_not() {
        let list = CONTAINER_BYTES + 2 * VALUE_BYTES;
        for (json, expected) in [
            ("[1,2,3]", list),
            (r#""[1,2,3]""#, list),
            (r#""\n [1,2,3\u005d\t""#, list),
            (r#"{"a":[]}"#, CONTAINER_BYTES + KEY_BYTES),
            (r#""so, \"a\": [1,2,3]""#, 0),
            (r#""[1,1,1,1,1,1""#, 0),
            ("\"cut off\\", 0),
        ] {
            assert_eq!(estimate_json_bytes(json.as_bytes()), expected, "{json}");
        }
    }
}
