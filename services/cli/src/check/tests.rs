//! Tests that findings show their marks and hints.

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

#[test]
fn arguments_are_found_behind_wrapper_commands() {
    for line in ["/usr/bin/assay", "assay", "renamed", "timeout\0--signal=INT\x0060\0/usr/bin/assay", "nice\0assay"] {
        let line = format!("{line}\0gateway\0--model\0m\0");
        let arguments: Vec<_> = args::assay_arguments(line.as_bytes()).collect();
        assert_eq!(arguments, ["gateway", "--model", "m"], "{line:?}");
    }
}
