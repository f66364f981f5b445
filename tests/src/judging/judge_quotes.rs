//! Tests judges that quote their wording from a model's card: in its folder, on a hub, or in a copy.

use std::fs;
use std::path::PathBuf;

use checkpoint::HubOptions;
use checkpoint::hub_server::HubServer;
use serde_json::Value;
use tempfile::TempDir;
use tests::golden;

use crate::support::assay::assay;

const CARD: &str = r#"Café: prompt = "<s>\nSay \"Yes\" if it\'s so: {rule}"; rule = 'It rhymes.'"#;
const PLAIN_JUDGE: &str = r#"criteria = ["It rhymes."]
yes_no = { user = "{{ transcript }} Say \"Yes\" if it's so: {{ criterion }}", labels = ["Yes", "No"] }"#;
const QUOTING_JUDGE: &str = r#"criteria = [{ text = "<quote 10 61a5480d0ec8afd2a807c68e1858956f>" }]
yes_no = { user = "{{ transcript }} <quote 21 7752603bfb3e7f0020abc7069471c096> {{ criterion }}", labels = ["Yes", "No"] }
published = { model = "maker/judge", files = ["README.md"] }"#;

/// A model without a card, an empty hub and an empty cache.
struct QuoteFixture {
    folder: TempDir,
    hub: HubServer,
}

impl QuoteFixture {
    fn new() -> Self {
        let fixture = Self { folder: tempfile::tempdir().unwrap(), hub: HubServer::start() };
        fs::create_dir(fixture.path("model")).unwrap();
        for file in fs::read_dir(golden("language-model")).unwrap().map(Result::unwrap) {
            fs::copy(file.path(), fixture.folder.path().join("model").join(file.file_name())).unwrap();
        }
        fixture
    }

    fn path(&self, name: &str) -> String {
        self.folder.path().join(name).display().to_string()
    }

    fn fingerprint(&self, judge_text: &str) -> Result<String, String> {
        let [model, judge, cache] = ["model", "judge.toml", "cache"].map(|name| self.path(name));
        fs::write(&judge, judge_text).unwrap();
        fingerprint(&["--model", &model, "--judge", &judge, "--cache-dir", &cache, "--hub-endpoint", &self.hub.url])
    }

    #[track_caller]
    fn assert_is_plain_judge(&self, judge_text: &str) {
        assert_eq!(self.fingerprint(judge_text).unwrap(), self.fingerprint(PLAIN_JUDGE).unwrap());
    }
}

/// Returns the fingerprint that `assay inspect` prints, or its error.
fn fingerprint(flags: &[&str]) -> Result<String, String> {
    let output = assay(&[&["inspect", "--json"], flags].concat(), b"");
    let description: Value = serde_json::from_str(&output.stdout).map_err(|_| output.stderr)?;
    Ok(description["fingerprint"].as_str().unwrap().to_owned())
}

#[test]
fn a_local_card_needs_no_hub() {
    let fixture = QuoteFixture::new();
    fs::write(fixture.path("copy.md"), CARD).unwrap();
    fixture.assert_is_plain_judge(&format!("{QUOTING_JUDGE}\nquote_from = ['copy.md']"));

    fs::write(fixture.path("model/README.md"), CARD).unwrap();
    fixture.assert_is_plain_judge(QUOTING_JUDGE);
    assert!(fixture.hub.requests().is_empty());
}

#[test]
fn a_missing_card_is_fetched_once() {
    let fixture = QuoteFixture::new();
    fixture.hub.publish("maker/judge", "main", &[("README.md", CARD.as_bytes())]);
    fixture.assert_is_plain_judge(QUOTING_JUDGE);

    let requests = fixture.hub.requests().len();
    fixture.assert_is_plain_judge(QUOTING_JUDGE);
    assert_eq!(fixture.hub.requests().len(), requests);
    assert!(!fs::exists(fixture.path("cache/models--maker--judge/refs/main")).unwrap());
}

#[test]
fn a_pinned_revision_outlasts_an_edit_of_the_card_and_a_mirror_may_lack_it() {
    let pinned = QUOTING_JUDGE.replace("files =", "revision = 'first', files =");
    let edited = QuoteFixture::new();
    edited.hub.publish("maker/judge", "first", &[("README.md", CARD.as_bytes())]);
    edited.hub.publish("maker/judge", "main", &[("README.md", b"another text")]);
    edited.assert_is_plain_judge(&pinned);

    let mirror = QuoteFixture::new();
    mirror.hub.publish("maker/judge", "main", &[("README.md", CARD.as_bytes())]);
    mirror.assert_is_plain_judge(&pinned);
}

#[test]
fn a_model_on_the_hub_brings_its_own_card() {
    let fixture = QuoteFixture::new();
    fs::write(fixture.path("model/README.md"), CARD).unwrap();
    let local = fixture.fingerprint(QUOTING_JUDGE).unwrap();

    let names = [
        "README.md", "config.json", "tokenizer.json", "tokenizer_config.json", "chat_template.jinja",
        "model.safetensors",
    ];
    let contents = names.map(|name| fs::read(fixture.path(&format!("model/{name}"))).unwrap());
    let files: Vec<_> = names.into_iter().zip(contents.iter().map(Vec::as_slice)).collect();
    fixture.hub.publish("maker/larger", "main", &files);

    let [judge, cache] = ["judge.toml", "cache"].map(|name| fixture.path(name));
    let flags =
        ["--model", "maker/larger", "--judge", &judge, "--cache-dir", &cache, "--hub-endpoint", &fixture.hub.url];
    let scored = assay(&[&["score"], &flags[..]].concat(), br#"{"prompt": "a", "response": "b"}"#);
    assert!(scored.stdout.contains("label_mass"), "{}", scored.stderr);
    assert_eq!(fingerprint(&[&flags[..], &["--offline"]].concat()), Ok(local));
}

#[test]
fn without_the_exact_wording_the_error_says_how_to_pass_it() {
    let fixture = QuoteFixture::new();
    let error = fixture.fingerprint("extends = 'skywork-critic'").unwrap_err();
    assert!(error.contains("README.md of https://huggingface.co/Skywork/Skywork-Critic-Llama-3.1-8B"), "{error}");
    assert!(error.contains("quote_from") && error.contains("the download failed"), "{error}");

    fixture.hub.publish("maker/judge", "main", &[("README.md", CARD.replace("rhymes", "Rhymes").as_bytes())]);
    let error = fixture.fingerprint(QUOTING_JUDGE).unwrap_err();
    assert!(error.contains("another hash"), "{error}");
}

/// Returns true if the error asks for a card that is not cached. A cached card without the quotes gives the same error.
fn names_a_missing_card(error: &str, hub: &HubOptions) -> bool {
    let Some((_, source)) = error.split_once("its wording is published in ") else { return false };
    let (file, url) = source.split_once(" of https://huggingface.co/").unwrap();
    let model = url.split([' ', ';', ',', ':']).next().unwrap();
    checkpoint::cached_copies(model, file, hub).is_empty()
}

/// A judge whose card is not in the developer's cache is skipped with a message on standard error.
#[test]
#[expect(clippy::disallowed_methods, reason = "developers configure the tests with environment variables")]
fn the_makers_cards_give_the_released_digests() {
    let default_cache = std::env::home_dir().unwrap_or_default().join(".cache/huggingface/hub");
    let cache = std::env::var_os("HF_HUB_CACHE").map_or(default_cache, PathBuf::from).display().to_string();
    let model = golden("language-model").display().to_string();
    let hub = HubOptions { cache_dir: Some(cache.clone().into()), ..HubOptions::default() };

    for (judge, digest) in [
        ("skywork-critic", "916be92a3a8a3c35"),
        ("nemotron-principle", "ace527e6ed0aa3f1"),
        ("qwen3-reranker", "95ae61ff654eb543"),
        ("shieldgemma", "684fdcb3e9919a68"),
    ] {
        match fingerprint(&["--model", &model, "--judge", judge, "--cache-dir", &cache, "--offline"]) {
            Err(error) if names_a_missing_card(&error, &hub) => eprintln!("SKIPPED: {error}"),
            result => assert!(result.unwrap().ends_with(digest), "{judge}"),
        }
    }
}
