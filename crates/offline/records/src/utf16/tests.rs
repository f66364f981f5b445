//! Tests UTF-16 in reads of any size, and invalid UTF-16.

use std::io::BufReader;

use fuzz::{Kind, run};

use super::*;

fn read(bytes: &[u8], big_endian: bool, chunk_size: usize) -> Vec<u8> {
    let mut text = Vec::new();
    Utf16::new(BufReader::with_capacity(chunk_size, bytes), big_endian).read_to_end(&mut text).unwrap();
    text
}

#[test]
fn text_is_the_same_in_utf8() {
    let text = "\u{feff}{\"a\": \"é 🙂 中\"}\r\n";
    let little: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
    let big: Vec<u8> = text.encode_utf16().flat_map(u16::to_be_bytes).collect();
    for chunk_size in [1, 2, 3, 4096] {
        assert_eq!(read(&little, false, chunk_size), text.as_bytes()["\u{feff}".len()..]);
        assert_eq!(read(&big, true, chunk_size), text.as_bytes()["\u{feff}".len()..]);
    }
}

#[test]
fn unpaired_surrogates_become_invalid_utf8() {
    let units = [0xd83d, u16::from(b'a'), 0xde42, 0xd83d, 0xd83d, 0xde42, 0xd83d];
    let bytes: Vec<u8> = units.into_iter().flat_map(u16::to_le_bytes).chain([7]).collect();
    assert_eq!(read(&bytes, false, 3), [b"\xffa\xff\xff", "🙂".as_bytes(), b"\xff"].concat());
}

#[test]
fn fuzz_utf16() {
    let seed: Vec<u8> = "{\"a\": \"é 🙂\"}\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
    run("utf16", Kind::Parser, &[seed], |bytes| {
        let units: Vec<u16> = bytes.chunks_exact(2).map(|unit| u16::from_le_bytes([unit[0], unit[1]])).collect();
        if let (Ok(text), true) = (String::from_utf16(&units), bytes.len() % 2 == 0) {
            assert_eq!(read(bytes, false, 5), text.replace('\u{feff}', "").as_bytes());
        }
    });
}
