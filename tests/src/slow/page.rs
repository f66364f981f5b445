//! Tests the status page in headless Chromium, if Debian's package of it is installed: the page shows the cluster's
//! state, and no external input is interpreted as markup.

use std::fmt::Write as _;
use std::time::Duration;

use serde_json::{Value, json};
use tests::golden;

use crate::support::assay::{assay, jsonl, score, wait_until};
use crate::support::browser::{Browser, document, skip_without_browser};
use crate::support::fake_engine::{self, CRITIQUE, FakeEngine};
use crate::support::folder::ModelFolder;
use crate::support::http::post;
use crate::support::up::{UpServer, get};
use crate::support::workdir::Workdir;

const HOSTILE: &str =
    "<script>document.title = \"owned\"</script><img src=x onerror='document.title = \"owned\"'> & \"it's\"";
/// The same as escaped text in a document.
const HOSTILE_ESCAPED: &str = "&lt;script&gt;document.title = \"owned\"&lt;/script&gt;&lt;img src=x onerror='document.title = \"owned\"'&gt; &amp; \"it's\"";

/// A script that lists the words that a narrow screen breaks, or does not show. Previews and hashes may be cut.
const CLIPPED_OR_BROKEN_WORDS: &str = r"{
    const texts = document.createTreeWalker(document.body, NodeFilter.SHOW_TEXT), words = [];
    for (let text; (text = texts.nextNode()); ) {
        if (!text.parentElement.checkVisibility() || text.parentElement.closest('.preview, summary')) continue;
        for (const { 0: word, index } of text.data.matchAll(/\b[\w.]{1,40}\b/g)) {
            const range = new Range();
            range.setStart(text, index);
            range.setEnd(text, index + word.length);
            if (range.getClientRects().length > 1 || range.getBoundingClientRect().right > innerWidth) words.push(word);
        }
    }
    words
}";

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
    let document = document(&link(&up.endpoint, &fields), &[".score", "#changes td", "#line.good"]);

    check_contains(&document, &["rank 0 serving", "rank 1 serving", "replica-0", "1 of 1 replica ready", ">wake</td>"]);
    assert!(document.find(">wake</td>") < document.find(">sleep</td>"), "the latest change comes first");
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
    // only this call is a part of the run, and the form's is not
    let item = json!({ "prompt": "Is it so?", "responses": [response, response] });
    post(&up.endpoint, "/assay/v1/score", &json!({ "items": [item] }));
    let fields = [("prompt", "Is it so?"), ("response", &response), ("response", &response), ("colour", "1")];
    let form = document(&link(&up.endpoint, &fields), &[".token"]);
    let runs = document(&up.url(), &["figure"]);

    let figures = [
        "repeated responses<b>50%</b><small>last 2 responses",
        "groups without spread<b>100%</b>",
        "longest response wins<b>–</b>",
    ];
    check_contains(&runs.replace("<span class=\"latest\">", ""), &figures);
    check_contains(&runs, &["role=\"status\">No text is kept"]);

    // the tokens spell the response, and reading their scores does not change its own
    let tokens = contents(&form, "<span class=\"token\"");
    let text: String = tokens.iter().map(|token| token.split_once('>').unwrap().1).collect();
    assert!(text.starts_with(&format!("Größe 🙂 {HOSTILE_ESCAPED}&lt;end_of_turn&gt;")), "{text}");
    assert!(tokens.last().unwrap().contains(&format!("to {:.2}", scores[0])), "{tokens:?}");
    assert_eq!(contents(&form, "<span class=\"score\">"), [scores[0].to_string(), scores[0].to_string()]);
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
    let document = document(&link(&up.endpoint, &fields), &[".verdicts"]);
    check_contains(&document, &["<fieldset id=\"rubric\">", "<td>Is it true?</td>", HOSTILE_ESCAPED]);
    assert_eq!(contents(&document, "<span class=\"score\">"), [result["score"].to_string()]);

    let verdicts = result["criteria"].as_array().unwrap().iter();
    let numbers = verdicts.flat_map(|verdict| [&verdict["value"], &verdict["label_mass"]]);
    let expected: Vec<_> = numbers.map(|number| format!("{:.3}", number.as_f64().unwrap())).collect();
    assert_eq!(contents(&document, "<td class=\"number\">"), expected);
}

#[test]
fn the_first_press_scores_with_the_reward_of_an_encoder() {
    if skip_without_browser() {
        return;
    }

    let work = Workdir::with_rows([]);
    work.write("positive.toml", &format!("model = {:?}", golden("encoders/distilbert")));
    let up = work.serve("--reward positive.toml");
    let mut browser = Browser::open(&format!("{}/#view=score", up.url()), 1200);
    assert_eq!(browser.texts("#model option:checked"), ["positive"]);
    browser.click("#go", 0.5);
    assert_eq!(browser.texts("#answer .tag"), ["ok", "ok"]);
}

#[test]
fn the_page_shows_scoring_errors() {
    if skip_without_browser() {
        return;
    }

    let up = UpServer::start(&golden("gemma2-v4"), &[]);
    let document = document(
        &link(&up.endpoint, &[("model", "another"), ("prompt", "Is it so?"), ("response", "Yes.")]),
        &["#answer .fault", "#model option[value=another]:checked"],
    );

    check_contains(&document, &["another", "class=\"fault\""]);
    assert_eq!(contents(&document, "<span class=\"score\">"), [""; 0]);
}

/// Downloads the listed groups, and checks that `assay score` gives each row its scores again. Returns their number.
fn check_download(browser: &mut Browser, up: &UpServer) -> usize {
    let scores = |text: &str| -> Vec<Value> {
        text.lines().map(|line| line.parse::<Value>().unwrap()["scores"].take()).collect()
    };

    browser.click("#download", 0.5);
    let rows = browser.downloaded("samples.jsonl");
    let work = Workdir::with_rows([]);
    work.write("samples.jsonl", &rows);
    let curve = || get(&up.endpoint, "/api/run", "localhost").1.split_once("\"points\"").unwrap().1.to_owned();
    let before = curve();
    let again =
        assay(&["score", "--input", work.path("samples.jsonl").to_str().unwrap(), "--endpoint", &up.url()], b"");
    assert_eq!(curve(), before);
    assert_eq!(scores(&again.stdout), scores(&rows), "{}", again.stderr);
    assert!(!again.stdout.contains("unread"), "{}", again.stdout);
    rows.lines().count()
}

#[test]
fn two_clicks_lead_from_the_curve_to_the_responses_of_that_time() {
    if skip_without_browser() {
        return;
    }
    let up = UpServer::start(&golden("gemma2-v4"), &["--keep-samples", "--max-length", "256"]);
    let too_long = "long ".repeat(300);
    for step in 0..10 {
        let last = if step == 7 { &too_long } else { "No." };
        let items =
            ["a", "b"].map(|name| json!({ "prompt": format!("step {step}{name}"), "responses": [last, HOSTILE] }));
        post(&up.endpoint, "/assay/v1/score", &json!({ "items": items }));
    }

    let mut browser = Browser::open(&up.url(), 390);
    assert_eq!(browser.texts(".preview").len(), 20);
    browser.click(".plot", 0.75);
    let first = browser.texts(".turn .text").concat();
    browser.click(".preview:last-child", 0.5);
    let mut prompts = [first, browser.texts(".turn .text").concat()];
    prompts.sort();
    assert_eq!(prompts, ["step 7a", "step 7b"]);
    assert_eq!(browser.texts("#group li .text"), [HOSTILE, &too_long]);
    assert!(browser.texts("#group .fault")[0].contains("256"));

    browser.click("#sample-colour", 0.5);
    assert!(browser.texts("#group .token").concat().starts_with(HOSTILE));
    assert_eq!(browser.evaluate("document.images.length"), 0);
    assert_eq!(browser.evaluate(CLIPPED_OR_BROKEN_WORDS), json!([]));

    browser.click("#whole-run", 0.5);
    browser.enter("#order", "oldest first");
    assert!(browser.texts(".preview")[0].contains("step 0"));
    browser.enter("#filter", "with an unscored response");
    assert_eq!(browser.texts(".preview").len(), 2);
    browser.enter("#search", "7B");
    assert_eq!(check_download(&mut browser, &up), 1);
    assert!(!up.get("/metrics").1.contains("step 7"));
}

#[test]
fn one_click_leads_from_an_alarm_to_the_responses_on_which_the_check_disagrees() {
    if skip_without_browser() {
        return;
    }

    let work = Workdir::with_rows([]);
    work.write("mix.toml", "[parts.a]\nmodel = 'model'\n[parts.b]\ncolumn = 'bonus'\n[checks.right]\ncolumn = 'right'");
    let up = work.serve("--reward mix.toml --keep-samples");
    for step in 0..60 {
        // from step 30 on, fewer answers are right, and wrong ones earn more
        let (right, bonus) = match step {
            ..30 => ([1, 1, 1, 0], [1, 1, 1, 0]),
            45 => ([0, 0, 0, 1], [90, 90, 90, 0]),
            _ => ([0, 0, 0, 1], [2, 2, 2, 0]),
        };
        let row =
            json!({ "prompt": format!("step {step}"), "responses": vec!["Yes."; 4], "bonus": bonus, "right": right });
        assert_eq!(post(&up.endpoint, "/assay/v1/score", &json!({ "items": [row] })).0, 200);
    }

    let mut browser = Browser::open(&up.url(), 1200);
    assert_eq!(browser.texts("#rewards code")[0].len(), 16);
    assert!(browser.texts("#run-warnings p")[0].contains("has fallen from 0.75 to 0.25"));
    let captions = browser.texts("figcaption");
    assert!(
        captions
            .iter()
            .zip(["reward", "check: right", "part: a", "part: b"])
            .all(|(text, name)| text.starts_with(name))
    );
    assert!(browser.texts("#month-totals tr")[0].contains("model"));

    browser.texts(".preview");
    browser.click("#run-warnings button", 0.5);
    assert_eq!(browser.texts(".preview").len(), 30);
    assert_eq!(browser.texts("#group .turn .text"), ["step 45"]);
    assert_eq!(browser.texts("#group .tag")[1..3], ["b 90.00", "check: right 0.00"]);
    assert_eq!(browser.texts(".onset.bad").len(), 2);

    // the tag leaves room for the name, also with large text
    let row = json!({ "prompt": "p", "response": "r", "bonus": 0, "right": 0 });
    post(&up.endpoint, "/assay/v1/score", &json!({ "items": [row], "options": { "run": "another" } }));
    browser.texts("#runs .run:nth-child(2)");
    browser.evaluate("document.querySelector('#runs').style.fontSize = '24px'");
    assert_eq!(browser.evaluate(CLIPPED_OR_BROKEN_WORDS), json!([]));
}

#[test]
fn the_newest_samples_are_listed_before_the_others_have_arrived() {
    if skip_without_browser() {
        return;
    }

    let work = Workdir::with_rows([]);
    let up = work.serve("model --keep-samples");
    let items = ["old", "new", "newer"].map(|prompt| json!({ "prompt": prompt, "responses": ["a", "b"] }));
    for item in items {
        assert_eq!(post(&up.endpoint, "/assay/v1/score", &json!({ "items": [item] })).0, 200);
    }

    // the test passes the samples on, one line at a time
    let mut browser = Browser::open(&format!("{}/#view=cluster", up.url()), 1200);
    browser.texts("#line.good");
    browser.evaluate(
        r"const original = fetch;
        var lines, link;
        fetch = async (url, options) => {
            const response = await original(url, options);
            if (!url.startsWith('api/samples')) return response;
            lines = (await response.text()).split(/(?<=\n)/).map((line) => new TextEncoder().encode(line));
            const body = new ReadableStream({ start: (controller) => (link = controller) });
            setTimeout(() => link.enqueue(lines.shift()), 1.2 * LIST_INTERVAL_MS);
            return new Response(body);
        };
        location.hash = ''",
    );
    assert_eq!(browser.texts("#group .turn .text"), ["newer"]);
    assert!(browser.texts("#sample-extent")[0].starts_with("Loading more"));

    browser.evaluate("lines.forEach((line) => link.enqueue(line)); link.close()");
    assert!(browser.texts(".preview:nth-child(3)")[0].ends_with("old"));
}

#[test]
fn a_comparison_leads_to_the_responses_of_the_compared_run() {
    if skip_without_browser() {
        return;
    }

    let work = Workdir::with_rows([]);
    work.write("mix.toml", "[parts.a]\nmodel = 'model'\n[parts.b]\ncolumn = 'bonus'\n[checks.right]\ncolumn = 'right'");
    let up = work.serve("--reward mix.toml --keep-samples");
    for (run, step) in ["hacked", "honest"].into_iter().flat_map(|run| (0..60).map(move |step| (run, step))) {
        let (right, bonus) = match (run, step) {
            ("hacked", 30..) => ([0, 0, 0, 1], [20, 20, 20, 0]),
            _ => ([1, 1, 1, 0], [1, 1, 1, 0]),
        };
        let row =
            json!({ "prompt": format!("{run} {step}"), "responses": vec!["Yes."; 4], "bonus": bonus, "right": right });
        assert_eq!(post(&up.endpoint, "/assay/v1/score", &json!({ "items": [row], "options": { "run": run } })).0, 200);
    }

    // late in the run, the hacked curve is the upper one
    let click_curve = "{
        const plot = document.querySelector('.plot'), { right, top } = plot.getBoundingClientRect();
        plot.dispatchEvent(new MouseEvent('click', { clientX: right - 60, clientY: top + 20 }));
    }";
    for action in ["document.querySelector('#run-warnings button').click()", click_curve] {
        let mut browser = Browser::open(&format!("{}/#run=honest&run=hacked", up.url()), 1200);
        assert_eq!(browser.texts("#run-warnings button"), ["hacked"]);
        let colours = "[...document.querySelectorAll('#runs input')].map((it) => it.style.accentColor)";
        let before = browser.evaluate(colours);
        browser.evaluate(action);
        wait_until("a late group of the hacked run is open", Duration::from_secs(60), || {
            let prompt = browser.texts("#group .turn .text").concat();
            prompt.strip_prefix("hacked ").is_some_and(|step| step.parse::<u32>().unwrap() >= 30)
        });
        assert_eq!(browser.texts("#run-title .legend"), ["hacked", "honest"]);
        assert!(browser.texts(".preview").len() <= 30);
        assert_eq!(browser.evaluate(colours), before);
    }
}

#[test]
fn a_fall_that_is_no_hack_has_an_onset_and_a_button_too() {
    if skip_without_browser() {
        return;
    }

    let work = Workdir::with_rows([]);
    work.write("watched.toml", "model = 'model'\n[checks.right]\ncolumn = 'right'");
    let up = work.serve("--reward watched.toml --keep-samples");
    for step in 0..70 {
        let right = vec![u8::from(step < 40); 8];
        let row = json!({ "prompt": format!("step {step}"), "responses": vec!["Yes."; 8], "right": right });
        assert_eq!(post(&up.endpoint, "/assay/v1/score", &json!({ "items": [row] })).0, 200);
    }

    let mut browser = Browser::open(&up.url(), 1200);
    assert_eq!(browser.texts(".onset.wait").len(), 2);
    browser.texts(".preview");
    browser.click("#run-warnings .wait button", 0.5);
    // the onset is the start of a block of groups
    assert!((30..35).contains(&browser.texts(".preview").len()));
}

#[test]
fn each_run_has_its_own_curve_and_samples_and_its_name_stays_text() {
    if skip_without_browser() {
        return;
    }

    let work = Workdir::with_rows([]);
    let up = work.serve("model --keep-samples");
    for (run, responses) in [("", vec!["a"]), (HOSTILE, vec!["b", "c"])] {
        let body = json!({ "items": [{ "prompt": "p", "responses": responses }], "options": { "run": run } });
        assert_eq!(post(&up.endpoint, "/assay/v1/score", &body).0, 200);
    }

    // the page chooses the latest run
    let mut browser = Browser::open(&up.url(), 1200);
    assert_eq!(browser.texts("#runs a"), ["(no name)", HOSTILE]);
    assert!(browser.texts("#extent")[0].starts_with("2 responses"));
    assert_eq!(browser.evaluate("document.querySelectorAll('#runs a *').length"), 0);
    assert_eq!(browser.texts("#group .text")[1..].len(), 2);
}

#[test]
fn the_url_of_a_comparison_shows_the_checks_and_parts_of_each_run() {
    if skip_without_browser() {
        return;
    }

    let work = Workdir::with_rows([]);
    work.write("mix.toml", "[parts.a]\nmodel = 'model'\n[parts.b]\ncolumn = 'bonus'\n[checks.right]\ncolumn = 'right'");
    let up = work.serve("--reward mix.toml");
    for (run, right, steps) in [("long", 0.25, 9), ("short", 0.75, 3)] {
        for step in 0..steps {
            let row = json!({ "prompt": "p", "response": "r", "bonus": 3.7 * f64::from(step), "right": right });
            post(&up.endpoint, "/assay/v1/score", &json!({ "items": [row], "options": { "run": run } }));
        }
    }

    let mut browser = Browser::open(&up.url(), 1200);
    browser.click("#runs input:not(:checked)", 0.5);
    browser.texts(".latest-of-each");
    browser.enter("#smooth", "60");
    let url = browser.evaluate("location.href");
    drop(browser);

    let mut browser = Browser::open(url.as_str().unwrap(), 390);
    assert_eq!(browser.texts("#run-title .legend"), ["short", "long"]);
    assert_eq!(browser.texts("figure:nth-child(2) .legend"), ["0.75", "0.25"]);
    assert_eq!(browser.texts("figure:nth-child(4) .legend"), ["4.91", "24.39"]);
    assert_eq!(browser.texts("figure:nth-child(4) figcaption small"), ["end of the smoothed curve"]);
    assert_eq!(browser.texts("figure:nth-child(4) .up span"), ["0", "20", "40"]);
    assert_eq!(browser.texts("figure:nth-child(4) .along span"), ["0", "2", "4", "6", "8"]);
    assert_eq!(browser.texts("figure:nth-child(4) .raw").len(), 2);
    assert_eq!(browser.evaluate(CLIPPED_OR_BROKEN_WORDS), json!([]));

    assert_eq!(assay(&["models", "sleep", "--endpoint", &up.url()], b"").status, Some(0));
    assert!(browser.texts("#worst a")[0].contains("asleep"));
    browser.click("#worst a", 0.5);
    browser.texts("#cluster-view:not([hidden]) #month-totals tr");
    assert_eq!(browser.evaluate(CLIPPED_OR_BROKEN_WORDS), json!([]));
}

#[test]
fn the_form_sends_the_number_of_a_verifier_and_the_page_shows_its_contribution() {
    if skip_without_browser() {
        return;
    }

    let work = Workdir::with_rows([]);
    work.write("mix.toml", "[parts.a]\nmodel = 'model'\n[parts.b]\ncolumn = 'right'\nweight = 100");
    let up = work.serve("--reward mix.toml");
    let row = json!({ "prompt": "p", "response": "r", "right": 1 });
    assert_eq!(post(&up.endpoint, "/assay/v1/score", &json!({ "items": [row] })).0, 200);

    let mut browser = Browser::open(&up.url(), 1200);
    assert!(browser.texts("figcaption")[2].starts_with("contribution: b"));
    browser.click("#score-link", 0.5);
    browser.texts("#score-view:not([hidden])");
    assert_eq!(browser.texts(".numbers label"), ["right"; 2]);
    browser.enter(".numbers input", "3");
    browser.click("#go", 0.5);
    assert_eq!(browser.texts("#answer .tag")[2], "b 300.00 from a score of 3.00");
}

#[test]
fn a_judge_has_curves_of_its_criteria_and_samples_with_verdicts() {
    if skip_without_browser() {
        return;
    }
    let up = UpServer::start(&golden("language-model"), &["--judge", "default", "--keep-samples"]);
    let rubric = json!([{ "name": "right", "text": "It says {{ reference }}.", "weight": 2 }, HOSTILE]);
    let item = json!({ "prompt": "Is it so?", "response": "Yes.", "rubric": rubric, "reference": "yes" });
    let (_, answer) = post(&up.endpoint, "/assay/v1/score", &json!({ "items": [item] }));
    let value = answer["items"][0]["results"][0]["criteria"][0]["value"].as_f64().unwrap();

    let mut browser = Browser::open(&up.url(), 1200);
    let cells = browser.texts("#group .verdicts td");
    assert_eq!(
        [&cells[0], &cells[1], &cells[3]],
        ["right It says {{ reference }}. (weight 2)", &format!("{value:.3}"), HOSTILE]
    );
    let captions = browser.texts("figcaption");
    assert!(
        captions[3] == format!("right{value:.2}last 1 response") && captions[4].starts_with("label mass"),
        "{captions:?}"
    );
    assert_eq!(check_download(&mut browser, &up), 1);

    // the form's example has a criterion
    browser.click("#score-link", 0.5);
    browser.texts("#score-view:not([hidden])");
    browser.click("#go", 0.5);
    assert_eq!(browser.texts("#answer .verdicts").len(), 2);
}

#[test]
fn samples_show_critiques_as_text_and_a_check_that_reasons() {
    if skip_without_browser() {
        return;
    }
    let engine = FakeEngine::start();
    let work = fake_engine::workdir(&[&engine], "", []);
    let keys = std::fs::read_to_string(work.path("reward.toml")).unwrap();
    work.write("reward.toml", &format!("{keys}[checks.again]\nshare = 1\n{keys}"));
    let up = work.serve("--reward reward.toml --keep-samples");
    post(&up.endpoint, "/assay/v1/score", &json!({ "items": [{ "prompt": "a", "responses": ["9999", "silent"] }] }));

    let mut browser = Browser::open(&up.url(), 1200);
    assert_eq!(browser.texts("#group .critique .text"), [CRITIQUE, "<think><b>1</b>"]);
    check_contains(&browser.texts("#group").concat(), &["check: again 0.50"]);
}

#[test]
fn the_captions_say_which_responses_they_cover() {
    if skip_without_browser() {
        return;
    }

    let work = Workdir::with_rows([]);
    let up = work.serve("model --max-length 256 --missing=-50");
    let too_long = "long ".repeat(300);
    for (run, responses) in [("failed", vec![&*too_long]), ("mixed", vec!["8 it is.", "", &too_long, "It is 12."])] {
        let body = json!({ "items": [{ "prompt": "p", "responses": responses }], "options": { "run": run } });
        assert_eq!(post(&up.endpoint, "/assay/v1/score", &body).0, 200);
    }

    let mut browser = Browser::open(&up.url(), 1200);
    let captions = browser.texts("figcaption");
    assert!(captions[0].ends_with("last 4 responses (2 scored)"), "{captions:?}");
    assert_eq!(captions[1], "response length379last 4 responses");
    assert!(captions.last().unwrap().ends_with("UTC"), "{captions:?}");
    assert_eq!(browser.texts("#runs .tag"), ["no scores"]);
}

#[test]
fn ticks_that_come_before_the_next_drawing_lose_no_run() {
    if skip_without_browser() {
        return;
    }

    let work = Workdir::with_rows([]);
    let up = work.serve("model");
    for run in ["a", "b", "c", "d", "e"] {
        let body = json!({ "items": [{ "prompt": "p", "response": "r" }], "options": { "run": run } });
        assert_eq!(post(&up.endpoint, "/assay/v1/score", &body).0, 200);
    }

    let mut browser = Browser::open(&up.url(), 1200);
    browser.texts("#runs input");
    browser.evaluate("for (const index of [0, 1, 2, 3, 1]) document.querySelectorAll('#runs input')[index].click()");
    assert_eq!(browser.texts("#run-title .legend"), ["e", "a", "c", "d"]);
}

#[test]
fn a_late_curve_delays_only_itself() {
    if skip_without_browser() {
        return;
    }

    let work = Workdir::with_rows([]);
    let up = work.serve("model");
    for run in ["late", "other", "chosen"] {
        let body = json!({ "items": [{ "prompt": "p", "response": "r" }], "options": { "run": run } });
        assert_eq!(post(&up.endpoint, "/assay/v1/score", &body).0, 200);
    }

    let mut browser = Browser::open(&up.url(), 1200);
    browser.texts("#runs input");
    browser.evaluate(
        "const original = fetch, late = Promise.withResolvers();
        fetch = async (url, options) => (url.includes('run=late') && (await late.promise), original(url, options));
        location.hash = 'run=chosen&run=late&run=other'",
    );
    browser.texts("figure:first-child .dot ~ .dot");
    assert_eq!(browser.texts("#run-title .legend"), ["chosen", "late(loading)", "other"]);
    assert_eq!(browser.texts("#line"), ["1 of 1 replica ready"]);

    browser.evaluate("late.resolve()");
    assert_eq!(browser.texts("figure:first-child:has(.dot ~ .dot ~ .dot)").len(), 1);
}

#[test]
fn the_form_never_shows_a_fallback_reward_as_a_score() {
    if skip_without_browser() {
        return;
    }

    let work = Workdir::with_rows([]);
    let up = work.serve("model --max-length 256 --missing=-50");
    let too_long = "long ".repeat(300);
    let fields = [("prompt", "p"), ("response", ""), ("response", &too_long), ("response", "Yes.")];
    let mut browser = Browser::open(&link(&up.endpoint, &fields), 1200);
    assert_eq!(browser.texts("#answer .tag"), ["ok", "no answer", "too long"]);
    assert_eq!(browser.texts("#answer .score")[1..], ["no score"; 2]);
    assert_eq!(browser.texts("#answer .head b"), ["got -50.000 instead"; 2]);
    assert!(browser.texts("#answer > p")[0].starts_with("Raw logits of model, generation 1"));
}

/// Starts a server with a key for each of the tenants `alpha` and `beta`, and returns these keys.
fn serve_with_keys(work: &Workdir) -> (UpServer, [String; 2]) {
    let keys = ["alpha", "beta"].map(|tenant| {
        let file = work.path("keys.toml");
        assay(&["keys", "create", "--tenant", tenant, "--file", file.to_str().unwrap()], b"").stdout.trim().to_owned()
    });
    (work.serve("model --keys keys.toml"), keys)
}

fn enter_key(browser: &mut Browser, key: &str) {
    browser.texts("#door:not([hidden])");
    browser.enter("#key", key);
    browser.click("#door button", 0.5);
}

#[test]
fn a_key_with_a_stray_character_is_refused_and_the_right_one_shows_its_tenant() {
    if skip_without_browser() {
        return;
    }

    let work = Workdir::with_rows([]);
    let (up, [alpha, beta]) = serve_with_keys(&work);
    let mut browser = Browser::open(&link(&up.endpoint, &[("prompt", "p"), ("response", "r")]), 1200);
    browser.texts("#answer .fault");
    enter_key(&mut browser, &format!("“{alpha}”"));
    assert!(browser.texts("#key-fault:not([hidden])")[0].contains("not a key"));

    enter_key(&mut browser, &alpha);
    assert_eq!(browser.texts("#totals dt").last().unwrap(), "tokens that wait");
    assert!(browser.texts("#load-title")[0].contains("tenant alpha"));
    assert_eq!(browser.texts("#answer .tag"), ["ok"]);

    browser.evaluate("history.replaceState(null, '', '#tenant=alpha')");
    browser.click("#forget-key:not([hidden])", 0.5);
    enter_key(&mut browser, &beta);
    assert_eq!(browser.evaluate("location.hash"), "");
    assert_eq!(browser.texts("#forget-key:not([hidden])"), ["Forget the key of beta"]);
}

#[test]
fn the_page_of_a_pinned_key_names_the_generation_that_it_gets() {
    if skip_without_browser() {
        return;
    }

    let work = Workdir::with_rows([]);
    let created = work.run("keys create --tenant lab --file keys.toml --manages-models --generation 1");
    let key = created.split_whitespace().find(|word| word.starts_with("ak_")).unwrap();
    let up = work.serve(&format!("{} --name model --keys keys.toml", golden("gemma2-v4").display()));
    let mut browser = Browser::open(&format!("{}/#view=cluster", up.url()), 1200);
    enter_key(&mut browser, key);
    let first = browser.texts("#rewards code").concat();

    let retrained = ModelFolder::copy_golden("gemma2-v4").flip_unsampled_bit();
    work.run(&format!("models load {} --promote --endpoint {} --api-key {key}", retrained.path_str(), up.url()));
    assert_eq!(browser.texts("#rewards div + div"), [format!("model for this key: generation 1{first}")]);
    assert_eq!(browser.texts("#models dl div")[..2], ["generation2", "generation for this key1"]);
}

#[test]
fn the_form_offers_only_the_models_of_its_key() {
    if skip_without_browser() {
        return;
    }

    let work = Workdir::with_rows([]);
    work.write("helpful.toml", "model = 'model'");
    let created = work.run("keys create --tenant lab --file keys.toml --models model");
    let up = work.serve("--reward helpful.toml --keys keys.toml");
    let mut browser = Browser::open(&format!("{}/#view=score", up.url()), 1200);
    enter_key(&mut browser, created.split_whitespace().find(|word| word.starts_with("ak_")).unwrap());
    assert_eq!(browser.texts("#model option"), ["model"]);
    browser.click("#go", 0.5);
    assert_eq!(browser.texts("#answer .tag"), ["ok", "ok"]);
}

#[test]
fn the_report_of_an_evaluation_filters_its_comparisons() {
    if skip_without_browser() {
        return;
    }
    let folder = tempfile::tempdir().unwrap();
    let [model, rows, output] = [golden("language-model"), folder.path().join("rows.jsonl"), folder.path().join("out")]
        .map(|path| path.display().to_string());
    // one of the two is wrong
    let pairs = [["4", "five"], ["five", "4"]].map(|[chosen, rejected]| {
        json!({"prompt": "2 + 2?", "chosen": chosen, "rejected": rejected, "subset": chosen, "rubric": [HOSTILE]})
    });
    std::fs::write(&rows, jsonl(pairs)).unwrap();
    let run = assay(&["eval", "pairs", &rows, "--model", &model, "--judge", "default", "--output", &output], b"");
    assert_eq!(run.status, Some(0), "{}", run.stderr);

    let mut browser = Browser::open(&format!("file://{output}/report.html"), 390);
    assert_eq!(browser.texts("output:not(:empty)"), ["2 shown"]);
    for (name, value) in [("outcome", "right"), ("subset", "five"), ("criterion", HOSTILE), ("text", "JSONL:2")] {
        browser.enter(&format!("[name={name}]"), value);
        assert_eq!(browser.texts("details:not([hidden])").len(), 1, "{name}");
        browser.enter(&format!("[name={name}]"), "");
    }
    assert_eq!(browser.evaluate(CLIPPED_OR_BROKEN_WORDS), json!([]));
}
