//! Compares the words with those that Python's `re` finds in the lower-cased text.

use super::*;

fn words(text: &str) -> Vec<String> {
    let mut words = Words::default();
    words.read("what was read before is gone");
    words.read(text);
    let found: Vec<HashedWord> = words.iter().collect();

    for (a, b) in found.iter().flat_map(|a| found.iter().map(move |b| (a, b))) {
        let same = words.text(&a.range) == words.text(&b.range);
        assert_eq!(a.hash == b.hash, same, "{a:?} {b:?}");
    }
    found.iter().map(|word| String::from_utf8(words.text(&word.range).to_vec()).unwrap()).collect()
}

#[test]
fn words_are_lowercased_runs_of_two_or_more_word_characters() {
    for (text, expected) in [
        ("", ""),
        ("a b, c", ""),
        ("I'm A_1 -- \"It's\" x2?\tab\n", "a_1 it x2 ab"),
        (
            "seven77 eight888 nine99999 sixteen_sixteen_ seventeen_seventy",
            "seven77 eight888 nine99999 sixteen_sixteen_ seventeen_seventy",
        ),
        ("eight888", "eight888"),
        // the surrounding text does not change the words
        ("Seven77 EIGHT888 — Nine99999 é “Sixteen_sixteen_”", "seven77 eight888 nine99999 sixteen_sixteen_"),
        ("É Élan ÀÉ 中 中文 x\u{301}y xyz\u{301}z", "élan àé 中文 xyz"),
        // combining marks are not part of words, though they are alphabetic; all kinds of numbers are
        ("कि हिन्दी ²³ ½½ ⅧⅧ", "²³ ½½ ⅷⅷ"),
        // letters whose lower case depends on their neighbours, has two characters, or is ASCII
        ("ΟΔΟΣ ΣΑΣ İstanbul \u{212a}elvin", "οδος σας stanbul kelvin"),
        ("\u{0}ab\u{7f}cd", "ab cd"),
    ] {
        assert_eq!(words(text).join(" "), expected, "{text:?}");
    }
}
