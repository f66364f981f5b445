//! Tests that the format of a file does not depend on the size of the first read.

use fuzz::{Kind, run};

use super::*;

fn detect(start: &[u8], is_complete: bool) -> Option<Form> {
    Form::detect(start, is_complete, &ColumnNames::default())
}

fn table(separator: u8) -> Form {
    Form::Table(TableLayout { separator, title_rows: 0 })
}

/// Returns the format of a file, and checks that it is the same for reads of any size.
#[track_caller]
fn form(file: &[u8]) -> Form {
    let expected = detect(&file[..file.len().min(MAX_PROBE_BYTES)], true).unwrap();
    for end in 0..file.len().min(2048) {
        if let Some(early) = detect(&file[..end], false) {
            assert_eq!(early, expected, "after {end} bytes of {:?}", file.escape_ascii().to_string());
        }
    }
    expected
}

fn unsupported_name(file: &[u8]) -> &'static str {
    match form(file) {
        Form::Unsupported(name, _) => name,
        other => panic!("{other:?}"),
    }
}

#[test]
fn formats_are_detected_by_the_first_bytes() {
    for (file, expected) in [
        (&b""[..], Form::Lines),
        (b"\n\n", Form::Lines),
        (b"{\"a\": 1}\n", Form::Lines),
        (b"{ \r\n \"a\": 1}", Form::Objects),
        (b" \n[1]", Form::Array),
        (b"\xef\xbb\xbf{}", Form::Utf8WithBom(3)),
        (b"\xff\xfe{\0}\0", Form::Utf16 { big_endian: false }),
        (b"{\0}\0", Form::Utf16 { big_endian: false }),
        (b"\0p\0,\0q", Form::Utf16 { big_endian: true }),
        (b"prompt,response\n1,2\n", table(b',')),
        (b"prompt;response\r\n1,5;2\r\n", table(b';')),
        (b"\tprompt\tresponse\n0\t1\t2\n", table(b'\t')),
        (b"question,answer\n\"1\n,\",2\n", table(b',')),
        (b"text\nwhatever\n", table(b',')),
        (b"sep=;\r\na;b\r\n", Form::Table(TableLayout { separator: b';', title_rows: 1 })),
        (b"Results, March\n\n;;\nPrompt;Response\n1;2\n", Form::Table(TableLayout { separator: b';', title_rows: 1 })),
        (b"prompt,response\n{1},2\n", table(b',')),
        // not tables: a damaged line, prose, an empty header
        (b"\"prompt\": \"a\", \"response\": \"b\"}\n{\"prompt\": 1}\n", Form::Lines),
        (b"not, json\n{\"text\": \"a\"}\n", Form::Lines),
        (b"Well, hello.\nGood morning.\n", Form::Lines),
        (b"hello\nhello\n", Form::Lines),
        (b"a,b", Form::Lines),
    ] {
        assert_eq!(form(file), expected, "{:?}", file.escape_ascii().to_string());
    }
}

#[test]
fn unsupported_formats_are_identified_by_name() {
    let mut tar = [0; 1024];
    tar[..10].copy_from_slice(b"rows.jsonl");
    tar[156] = b'0';
    let sum = tar[..512].iter().map(|byte| u32::from(*byte)).sum::<u32>() + 8 * u32::from(b' ');
    tar[148..156].copy_from_slice(format!("{sum:06o}\0 ").as_bytes());

    let zip = |name: &str| {
        let header = [&b"PK\x03\x04"[..], &[0; 22], &(name.len() as u16).to_le_bytes(), &[0, 0], name.as_bytes()];
        header.concat()
    };

    for (file, name) in [
        (tar.to_vec(), "a tar archive"),
        (zip("rows.jsonl"), "a ZIP archive"),
        (zip("[Content_Types].xml"), "an Excel workbook"),
        (b"\x80\x04\x95\x10\0\0\0".to_vec(), "a Python pickle"),
        (b"SQLite format 3\0\x10".to_vec(), "an SQLite database"),
        (b"\n<!DOCTYPE html><html>".to_vec(), "an HTML or XML page, and not the data"),
        (b"version https://git-lfs.github.com/spec/v1\n".to_vec(), "a Git LFS pointer, and not the data"),
        (b"{\0\0\0\"\0\0\0".to_vec(), "text in UTF-32"),
        (b"ab\x01\0\0\0".to_vec(), "binary data in an unknown format"),
    ] {
        assert_eq!(unsupported_name(&file), name);
    }
}

#[test]
fn fuzz_forms() {
    let seeds = [
        b"id,prompt\n1,\"a, b\"\n".to_vec(),
        b"{\n \"a\": 1\n}\n".to_vec(),
        b"\xff\xfe{\0\"\0a\0".to_vec(),
        b"PK\x03\x04\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\x02\0\0\0xl".to_vec(),
        b"<!DOCTYPE html>\n".to_vec(),
    ];

    run("forms", Kind::Parser, &seeds, |bytes| {
        let early = detect(&bytes[..bytes.len() / 2], false);
        assert!(early.is_none() || early == detect(bytes, true), "{early:?}");
    });
}
