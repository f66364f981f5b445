//! Tests folders, patterns, and the file names of data sets on the hub.

use std::fs;

use super::*;

fn chosen(names: &[&str], wanted: &str) -> Result<Vec<String>, String> {
    choose(&names.iter().map(|name| (*name).to_owned()).collect::<Vec<_>>(), wanted)
}

#[test]
fn folders_and_globs_expand_to_data_files() {
    let folder = tempfile::tempdir().unwrap();
    for name in
        ["b.jsonl", "a.jsonl.gz", "dataset_info.json", "README.md", ".hidden.jsonl", "[c]/d.json", "[c]/e/f.json"]
    {
        let path = folder.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, "").unwrap();
    }

    let found = |path: &str| -> Result<Vec<String>, String> {
        let found = files(&folder.path().join(path)).map_err(|error| error.to_string())?;
        let name = |file: &PathBuf| file.strip_prefix(folder.path()).unwrap().display().to_string();
        Ok(found.iter().map(name).collect())
    };

    assert_eq!(found("").unwrap(), ["a.jsonl.gz", "b.jsonl"]);
    assert_eq!(found("*.jsonl").unwrap(), ["b.jsonl"]);
    assert_eq!(found("README.md").unwrap(), ["README.md"], "who names a file knows what it is");
    assert_eq!(found("[c]").unwrap(), ["[c]/d.json"]);
    assert!(found("[c]/e/f.json").is_ok() && found("*.parquet").unwrap_err().ends_with("no file matches"));
    assert!(found("x").unwrap_err().contains("No such file"));

    fs::remove_file(folder.path().join("[c]/d.json")).unwrap();
    assert_eq!(found("[c]").unwrap(), ["[c]/e/f.json"]);

    fs::remove_file(folder.path().join("[c]/e/f.json")).unwrap();
    assert!(found("[c]").unwrap_err().contains("is a folder without data files"));

    // as `datasets` saves a data set
    fs::write(folder.path().join("[c]/state.json"), "{}").unwrap();
    fs::write(folder.path().join("[c]/data-00000-of-00001.arrow"), "").unwrap();
    assert!(found("[c]").unwrap_err().contains("load_from_disk("));
}

#[test]
fn exactly_one_complete_split_of_a_data_set_is_selected() {
    let train = ["README.md", "data/train-00001-of-00002.parquet", "data/train-00000-of-00002-0f3a.parquet"];
    assert_eq!(chosen(&train, "").unwrap(), [train[2], train[1]]);
    assert_eq!(chosen(&train[..2], "").unwrap_err(), "some files of data/train are missing");

    let two = ["data/raw-00000-of-00001.parquet", "data/filtered-00000-of-00001.parquet", "x.jsonl"];
    assert_eq!(
        chosen(&two, "").unwrap_err(),
        "it has data/filtered, data/raw: append one of them to the name, as in /data/filtered-?????-of-*"
    );
    assert_eq!(chosen(&two, "data/raw*").unwrap(), [two[0]]);
    assert_eq!(chosen(&two, "data").unwrap(), [two[1], two[0]]);
    assert_eq!(chosen(&two, "x.jsonl").unwrap(), ["x.jsonl"]);
    assert_eq!(chosen(&two, "y*").unwrap_err(), "it has no matching data files");
    assert!(chosen(&["train.jsonl.gz", "validation.jsonl.gz"], "").unwrap_err().contains("train, validation"));
}

#[test]
fn the_advised_pattern_matches_no_split_with_a_longer_name() {
    for names in [["train-00000-of-00001.csv", "train-val-00000-of-00001.csv"], ["train.csv", "train_val.csv"]] {
        let advice = chosen(&names, "").unwrap_err();
        assert_eq!(chosen(&names, advice.rsplit_once('/').unwrap().1).unwrap(), names[..1]);
    }
}
