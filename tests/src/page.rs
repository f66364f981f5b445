//! Tests the status page in headless Chromium, if Debian's package of it is installed: the page shows the cluster's
//! state, and no external input is interpreted as markup.

use std::fmt::Write as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::process::{Command, Stdio};

use serde_json::json;
use tests::golden;

use crate::assay::{assay, jsonl, score};
use crate::tools::{report_skipped, skip};
use crate::trainers::post;
use crate::up::UpServer;

const CHROMIUM: &str = "/usr/bin/chromium";

/// Flags that permit no connections but those to the page's server, and leave no files behind.
const FLAGS: [&str; 12] = [
    "--headless",
    "--no-sandbox",
    "--disable-gpu",
    "--disable-dev-shm-usage",
    "--disable-quic",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
    "--no-first-run",
    // virtual time stops while the page waits for a response, and runs fast otherwise
    "--virtual-time-budget=4000",
    "--lang=en",
    "--dump-dom",
];

/// Timeout of the browser in seconds.
const BROWSER_TIMEOUT: &str = "90";

const HOSTILE: &str =
    "<script>document.title = \"owned\"</script><img src=x onerror='document.title = \"owned\"'> & \"it's\"";
/// The same as escaped text in a document.
const HOSTILE_ESCAPED: &str = "&lt;script&gt;document.title = \"owned\"&lt;/script&gt;&lt;img src=x onerror='document.title = \"owned\"'&gt; &amp; \"it's\"";

/// Returns true if there is no browser, and reports that the test is skipped.
fn skip_without_browser() -> bool {
    let is_missing = !Path::new(CHROMIUM).exists();
    if is_missing {
        let reason = format!("{CHROMIUM} is not there, the page is not tested (apt: chromium)");
        let is_root = std::fs::metadata("/proc/self").is_ok_and(|process| process.uid() == 0);
        // without root, CI cannot install it
        if is_root { skip(&reason) } else { report_skipped(&reason) }
    }
    is_missing
}

/// Returns the document after its scripts ran for some seconds.
fn document(url: &str) -> String {
    let home = tempfile::tempdir().unwrap();
    let data = format!("--user-data-dir={}", home.path().display());
    let mut command = Command::new("timeout");
    command.args([BROWSER_TIMEOUT, CHROMIUM]).args(FLAGS).arg(data).arg(url).env("HOME", home.path());

    let browser = command.stdin(Stdio::null()).stderr(Stdio::null()).output().unwrap();
    assert_ne!(browser.status.code(), Some(124), "the browser does not end");
    String::from_utf8(browser.stdout).unwrap()
}

/// Returns a link that fills the form and starts scoring.
fn link(address: &str, fields: &[(&str, &str)]) -> String {
    let mut url = format!("http://{address}/#");
    for (name, value) in fields {
        write!(url, "{name}=").unwrap();
        value.bytes().for_each(|byte| write!(url, "%{byte:02X}").unwrap());
        url.push('&');
    }
    url
}

/// Returns the text of all elements with this opening tag, up to the next tag.
fn contents<'a>(document: &'a str, opening: &str) -> Vec<&'a str> {
    document.split(opening).skip(1).map(|rest| rest.split('<').next().unwrap()).collect()
}

#[track_caller]
fn check_contains(document: &str, texts: &[&str]) {
    for text in texts {
        assert!(document.contains(text), "{text} is not in\n{document}");
    }
}

#[test]
fn the_page_shows_ranks_and_responses_sorted_by_score() {
    if skip_without_browser() {
        return;
    }

    let responses = ["Yes.", HOSTILE, "No, and this is why: 2 + 2 = 4."];
    let input = jsonl([json!({ "prompt": "Is it so?", "responses": responses })]);
    let model = golden("gemma2-v4");
    let scores = score(&model, &["--tensor-parallel", "2"], &input).all_scores();

    let up = UpServer::start(&model, &["--tensor-parallel", "2"]);
    for change in ["sleep", "wake"] {
        let changed = assay(&["models", change, "--endpoint", &format!("http://{}", up.endpoint)], b"");
        assert_eq!(changed.status, Some(0), "{}", changed.stderr);
    }

    let mut fields = vec![("prompt", "Is it so?")];
    fields.extend(responses.map(|response| ("response", response)));
    let document = document(&link(&up.endpoint, &fields));

    check_contains(&document, &["rank 0 serving", "rank 1 serving", "replica-0", "gemma2-v4", "live", "<td>wake</td>"]);
    assert!(document.find("<td>wake</td>") < document.find("<td>sleep</td>"), "the latest change comes first");
    let mut ranked = scores.clone();
    ranked.sort_by(|a, b| b.total_cmp(a));
    let expected: Vec<String> = ranked.iter().map(ToString::to_string).collect();
    assert_eq!(contents(&document, "<span class=\"score\">"), expected);

    // external input is shown as text
    check_contains(&document, &[HOSTILE_ESCAPED]);
    assert!(!document.contains("<title>owned"), "{document}");
}

#[test]
fn the_page_draws_the_run_and_colours_tokens() {
    if skip_without_browser() {
        return;
    }

    let model = golden("gemma2-v4");
    let response = format!("Größe 🙂 {HOSTILE}");
    let scores = score(&model, &[], jsonl([json!({ "prompt": "Is it so?", "responses": [response] })])).all_scores();

    let up = UpServer::start(&model, &[]);
    let fields = [("prompt", "Is it so?"), ("response", &response), ("response", &response), ("colour", "1")];
    let document = document(&link(&up.endpoint, &fields));

    let figures = ["repeated responses<b>50%</b>", "groups without spread<b>100%</b>", "longest response wins<b>–</b>"];
    check_contains(&document, &figures);

    // the tokens spell the response, and reading their scores does not change its own
    let tokens = contents(&document, "<span class=\"token\"");
    let text: String = tokens.iter().map(|token| token.split_once('>').unwrap().1).collect();
    assert!(text.starts_with(&format!("Größe 🙂 {HOSTILE_ESCAPED}&lt;end_of_turn&gt;")), "{text}");
    assert!(tokens.last().unwrap().contains(&format!("to {:.2}", scores[0])), "{tokens:?}");
    assert_eq!(contents(&document, "<span class=\"score\">"), [scores[0].to_string(), scores[0].to_string()]);
}

#[test]
fn the_page_asks_a_judge_and_shows_its_verdicts() {
    if skip_without_browser() {
        return;
    }
    let up = UpServer::start(&golden("language-model"), &["--judge", "default"]);
    let item = json!({ "prompt": "Is it so?", "responses": ["Yes."], "rubric": ["Is it true?", HOSTILE] });
    let (_, answer) = post(&up.endpoint, "/assay/v1/score", &json!({ "items": [item] }));
    let result = &answer["items"][0]["results"][0];

    // a judge has no scores of tokens, so the page does not ask for them
    let criteria = format!("Is it true?\n\n{HOSTILE}");
    let fields = [("prompt", "Is it so?"), ("response", "Yes."), ("criteria", &criteria), ("colour", "1")];
    let document = document(&link(&up.endpoint, &fields));
    check_contains(&document, &["<fieldset id=\"rubric\">", "<td>Is it true?</td>", HOSTILE_ESCAPED]);
    assert_eq!(contents(&document, "<span class=\"score\">"), [result["score"].to_string()]);

    let verdicts = result["criteria"].as_array().unwrap().iter();
    let numbers = verdicts.flat_map(|verdict| [&verdict["value"], &verdict["label_mass"]]);
    let expected: Vec<_> = numbers.map(|number| format!("{:.3}", number.as_f64().unwrap())).collect();
    assert_eq!(contents(&document, "<td class=\"number\">"), expected);
}

#[test]
fn the_page_shows_scoring_errors() {
    if skip_without_browser() {
        return;
    }

    let up = UpServer::start(&golden("gemma2-v4"), &[]);
    let document =
        document(&link(&up.endpoint, &[("model", "another"), ("prompt", "Is it so?"), ("response", "Yes.")]));

    check_contains(&document, &["another", "class=\"fault\""]);
    assert_eq!(contents(&document, "<span class=\"score\">"), [""; 0]);
}
