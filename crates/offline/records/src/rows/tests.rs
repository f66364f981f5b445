//! Tests that files of all formats give the same rows.

use std::fs;

use super::*;
use crate::Writer;

fn rows(path: &Path) -> Vec<Result<i64, String>> {
    let rows = Rows::open(path).unwrap().map(Result::unwrap);
    rows.map(|row| row.and_then(|row| row.require("a")).map_err(|bad| bad.to_string())).collect()
}

#[test]
fn file_format_and_compression_are_detected_from_content() {
    let folder = tempfile::tempdir().unwrap();
    let path = |name: &str| folder.path().join(name);

    fs::write(path("plain"), "{\"a\": 1}\n\n{\"a\": 3}").unwrap();
    assert_eq!(rows(&path("plain")), [Ok(1), Ok(3)]);
    fs::write(path("array"), "\n[{\"a\": 1},\n {\"a\": 3}]\n").unwrap();
    assert_eq!(rows(&path("array")), [Ok(1), Ok(3)]);
    fs::write(path("object"), "{ \r\n  \"a\":\n 7,\n  \"b\": [\n]\n}\n{\n\"a\": 8}").unwrap();
    assert_eq!(rows(&path("object")), [Ok(7), Ok(8)]);

    for (name, magic) in [("packed.gz", &b"\x1f\x8b"[..]), ("packed.zst", b"\x28\xb5\x2f\xfd")] {
        let mut writer = Writer::create(&path(name)).unwrap();
        writer.write_line("{\"a\": 1}").unwrap();
        assert!(!path(name).exists());
        writer.finish().unwrap();
        assert!(fs::read(path(name)).unwrap().starts_with(magic));
        assert_eq!(rows(&path(name)), [Ok(1)]);
    }
    assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 5);
}

#[test]
fn blank_lines_are_skipped_unless_requested() {
    let text = "\n{\"a\": 1}\r\n \t\r\n\n{\"a\": 4}\n\r\n  \n";
    let numbers = |rows: Rows| -> Vec<(u64, bool)> {
        Rows::chain_files(iter::once(Ok(rows))).map(|row| (row.place().number, row.is_blank())).collect()
    };
    let open = || Rows::new("-", Box::new(text.as_bytes()), &ColumnNames::default()).unwrap();

    assert_eq!(numbers(open()), [(2, false), (5, false)]);
    let all = [(1, true), (2, false), (3, true), (4, true), (5, false)];
    assert_eq!(numbers(open().with_blank_lines()), all);
}

#[test]
fn bom_utf16_zstd_and_csv_inputs_give_the_same_rows() {
    let text = "{\"a\": 1}\n{\"a\": 2}\n";
    let utf16: Vec<u8> =
        "\u{feff}".chars().chain(text.chars()).map(|char| char as u16).flat_map(u16::to_le_bytes).collect();
    let with_bom = [b"\xef\xbb\xbf", text.as_bytes()].concat();
    let compressed = zstd::encode_all(&utf16[..], 1).unwrap();

    for bytes in [with_bom, utf16, compressed, b"a,b\n1,x\n2,y\n".to_vec(), b"\xef\xbb\xbfa;b\n1;x\n2;y\n".to_vec()] {
        let rows = Rows::new("-", Box::new(io::Cursor::new(bytes)), &ColumnNames::default()).unwrap();
        let values = rows.map(|row| row.unwrap().unwrap().require::<serde_json::Value>("a").unwrap().to_string());
        assert_eq!(values.map(|value| value.replace('"', "")).collect::<Vec<_>>(), ["1", "2"]);
    }
}

#[test]
fn unreadable_inputs_are_errors_with_a_reason() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("it");
    assert!(Rows::open(&path).is_err_and(|error| error.to_string().contains("it: ")));
    assert!(Rows::open(folder.path()).is_err_and(|error| error.to_string().contains("a folder")));
    let pipe = Rows::new("-", Box::new(&b"PAR1"[..]), &ColumnNames::default());
    assert!(pipe.is_err_and(|error| error.to_string().contains("not a pipe")));

    // truncated compressed data gives an error as the last item
    let mut writer = Writer::create(&path.with_extension("gz")).unwrap();
    writer.write_line(&format!("{{\"a\": {:?}}}", (0..999).collect::<Vec<_>>())).unwrap();
    writer.finish().unwrap();
    let compressed = fs::read(path.with_extension("gz")).unwrap();
    fs::write(&path, &compressed[..compressed.len() / 2]).unwrap();
    let mut rows = Rows::open(&path).unwrap();
    assert!(rows.next().unwrap().is_err() && rows.next().is_none());
}

#[test]
fn a_file_that_cannot_be_read_is_a_row_and_the_next_one_follows() {
    let folder = tempfile::tempdir().unwrap();
    let path = |name: &str| folder.path().join(name);
    fs::write(path("a"), "{\"a\": 1}\n").unwrap();
    fs::write(path("b"), "[{\"a\": 2}, {\"a\"").unwrap();
    let rows = Rows::chain_files(["a", "missing", "b", "a"].map(|name| Rows::open(&path(name))).into_iter());
    let rows = rows.map(|row| row.parse().and_then(|row| row.require::<i64>("a")).map_err(|bad| bad.to_string()));
    let rows: Vec<_> = rows.collect();

    let assert_failed = |place: &str, row: usize| {
        let start = format!("{}: the rest of the file cannot be read: ", path(place).display());
        assert!(rows[row].as_ref().is_err_and(|problem| problem.starts_with(&start)), "{:?}", rows[row]);
    };

    assert_eq!((rows.len(), &rows[0], &rows[2], &rows[4]), (5, &Ok(1), &Ok(2), &Ok(1)));
    assert_failed("missing:1", 1);
    assert_failed("b:2", 3);
}

#[test]
fn the_progress_callback_counts_every_byte() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("it");
    fs::write(&path, "{\"a\": 1}\n".repeat(50_000)).unwrap();
    let (sender, progress) = std::sync::mpsc::channel();
    let rows =
        Rows::open_with_progress(&path, &ColumnNames::default(), move |bytes| sender.send(bytes).unwrap()).unwrap();
    assert_eq!((rows.count(), progress.iter().sum::<u64>()), (50_000, path.metadata().unwrap().len()));
}

#[test]
fn file_hashes_match_sha256sum() {
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("it"), "abc").unwrap();
    let hash = sha256(&folder.path().join("it")).unwrap();
    assert_eq!(hash, "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad");
}

#[test]
fn a_written_table_has_no_formulas_and_reads_back_unchanged() {
    let folder = tempfile::tempdir().unwrap();
    let texts = ["=1+1", "'=1", " @a", "- é\n- \"b\"", "-5", "'a", "\t1", ""];
    let rows = texts.map(|text| serde_json::json!({"prompt": "q", "response": text, "tokens": [1], "status": "ok"}));

    for name in ["rows.csv", "rows.tsv", "rows.csv.gz"] {
        let path = folder.path().join(name);
        let mut writer = Writer::create(&path).unwrap();
        rows.iter().for_each(|row| writer.write_line(&row.to_string()).unwrap());
        writer.finish().unwrap();

        let read = Rows::open(&path).unwrap().map(|row| row.unwrap().unwrap().text().to_owned());
        assert_eq!(read.collect::<Vec<_>>(), rows.clone().map(|row| row.to_string()), "{name}");
    }

    let table = fs::read_to_string(folder.path().join("rows.csv")).unwrap();
    assert!(table.starts_with("\u{feff}prompt,response,tokens,status\n\"q\",\"'=1+1\",\"[1]\",\"ok\"\n"), "{table}");
    assert!(["\"''=1\"", "\"' @a\"", "\"'- é", "\"-5\"", "\"'a\""].iter().all(|cell| table.contains(cell)), "{table}");
    assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 3);
}
