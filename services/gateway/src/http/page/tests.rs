//! Tests the page against its content security policy.

use super::*;

#[test]
fn the_policy_names_the_script_of_the_page() {
    let (_, rest) = PAGE.split_once("<script>").unwrap();
    let (script, rest) = rest.split_once("</script>").unwrap();
    assert!(!rest.contains("<script"), "there is more than one");

    let digest = format!("'sha256-{}'", BASE64.encode(Sha256::digest(script)));
    assert!(POLICY.contains(&digest), "the page has more in its script element than SCRIPT");
}

#[test]
fn nothing_is_fetched_from_elsewhere_and_no_text_becomes_markup() {
    for word in ["http:", "https:", "src=", "innerHTML", "outerHTML", "insertAdjacentHTML", "document.write", "eval("] {
        assert!(!PAGE.contains(word), "{word}");
    }
}
