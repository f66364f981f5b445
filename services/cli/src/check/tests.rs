//! Tests that findings show their marks and hints, and that hints link to existing pages and sections.

use std::collections::BTreeSet;
use std::path::Path;

use super::*;

#[test]
fn a_finding_is_a_line_and_its_hint_another() {
    let findings = vec![Finding::ok("a"), Finding::warning("b", ""), Finding::error("c", "mend it")];
    let section = Section { title: "things", findings };
    assert_eq!(section.to_string(), "things\n  ok       a\n  warning  b\n  wrong    c\n           -> mend it\n\n");

    let json = serde_json::to_value(&section).unwrap();
    assert_eq!(json["findings"][2], serde_json::json!({ "mark": "wrong", "text": "c", "hint": "mend it" }));
    assert_eq!(json["findings"][0].get("hint"), None);
}

#[test]
fn long_lists_of_ok_findings_are_abbreviated() {
    let mut findings: Vec<_> = (0..20).map(|number| Finding::ok(number.to_string())).collect();
    findings.push(Finding::error("w", ""));
    let text = Section { title: "things", findings }.to_string();
    assert!(text.ends_with("  ok       11\n  wrong    w\n  ok       and 8 more\n\n"), "{text}");
}

/// Returns the anchor of a heading, as in links.
fn anchor(heading: &str) -> String {
    let is_kept = |c: &char| c.is_alphanumeric() || "-_ ".contains(*c);
    heading.trim_start_matches('#').trim().chars().filter(is_kept).collect::<String>().to_lowercase().replace(' ', "-")
}

#[test]
fn hints_lead_to_sections_that_are_there() {
    let crate_root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut links = BTreeSet::new();
    for entry in std::fs::read_dir(crate_root.join("src/check")).unwrap() {
        let Ok(text) = std::fs::read_to_string(entry.unwrap().path()) else { continue }; // skip folders
        let is_link_char = |c: &char| c.is_ascii_alphanumeric() || ".#-".contains(*c);
        links.extend(text.split("docs/").skip(1).map(|rest| rest.chars().take_while(is_link_char).collect::<String>()));
    }
    links.retain(|link| link.contains(".md"));
    assert!(links.len() > 10, "{links:?}");

    for link in links {
        let (page, section) = link.split_once('#').unwrap_or((&link, ""));
        let text = std::fs::read_to_string(crate_root.join("../../docs").join(page)).unwrap();
        let mut headings = text.lines().filter(|line| line.starts_with('#')).map(anchor);
        assert!(section.is_empty() || headings.any(|heading| heading == section), "docs/{link}");
    }
}

#[test]
fn arguments_are_found_behind_wrapper_commands() {
    for line in ["/usr/bin/assay", "assay", "renamed", "timeout\0--signal=INT\x0060\0/usr/bin/assay", "nice\0assay"] {
        let line = format!("{line}\0gateway\0--model\0m\0");
        let arguments: Vec<_> = args::assay_arguments(line.as_bytes()).collect();
        assert_eq!(arguments, ["gateway", "--model", "m"], "{line:?}");
    }
}
