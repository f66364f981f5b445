//! Compares docs/reference/models.md with the architectures and reward heads in the code.

use std::fs;

use architecture::{ADAPTER_FIELDS_WITHOUT_EFFECT, ARCHITECTURES, heads};
use tests::repo_root;

#[test]
fn every_ignored_setting_of_adapters_is_in_the_docs() {
    let text = fs::read_to_string(repo_root().join("docs/reference/models.md")).unwrap();
    let ignored: Vec<_> = ADAPTER_FIELDS_WITHOUT_EFFECT.split_whitespace().map(|name| format!("`{name}`")).collect();
    assert!(text.contains(&format!("| {} | no effect", ignored.join(", "))), "{}", ignored.join(", "));
}

/// Returns the first cell of each row of the first table in a section.
fn first_column(text: &str, section: &str) -> Vec<String> {
    let (_, section) = text.split_once(&format!("\n## {section}\n")).unwrap();
    let rows = section.lines().skip_while(|line| !line.starts_with('|')).take_while(|line| line.starts_with('|'));
    let cells = rows.skip(2).map(|row| row.split('|').nth(1).unwrap().trim().trim_matches('`').to_owned());
    cells.collect()
}

#[test]
fn every_architecture_and_head_is_in_the_docs() {
    let text = fs::read_to_string(repo_root().join("docs/reference/models.md")).unwrap();

    let mut architectures = ARCHITECTURES.map(|blueprint| blueprint.model_type);
    architectures.sort_unstable();
    assert_eq!(first_column(&text, "Architectures"), architectures);

    let mut documented = first_column(&text, "Reward heads");
    let mut heads = heads::ALL.map(|head| head.id);
    documented.sort_unstable();
    heads.sort_unstable();
    assert_eq!(documented, heads);
}
