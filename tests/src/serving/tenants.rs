//! Tests API keys as users manage them: created by the command, required by the gateway, rotated and revoked while it
//! runs.

use std::time::{Duration, Instant};

use tests::golden;

use crate::support::assay::{CommandOutput, assay, golden_rows, messages, wait_until};
use crate::support::up::{UpServer, get};

/// Maximum time until a gateway notices a changed file of keys.
const RELOAD_TIMEOUT: Duration = Duration::from_secs(120);

/// Runs `assay keys` and returns its output.
#[track_caller]
fn keys(line: &str, file: &str) -> String {
    let mut arguments: Vec<&str> = ["keys"].into_iter().chain(line.split(' ')).collect();
    arguments.extend(["--file", file]);
    let call = assay(&arguments, b"");
    assert_eq!((call.status, &*call.stderr), (Some(0), ""));
    call.stdout.trim_end().to_owned()
}

fn scores(up: &UpServer, key: &str) -> CommandOutput {
    let input = messages(&golden_rows("gemma2-v4")[..2]);
    assay(&["score", "--endpoint", &up.endpoint, "--api-key", key, "--retry-for", "1s"], input.as_bytes())
}

/// Waits until the gateway accepts this key, or refuses it.
#[track_caller]
fn wait_for_key(up: &UpServer, key: &str, works: bool) {
    let description = if works { "the key works" } else { "the key is refused" };
    wait_until(description, RELOAD_TIMEOUT, || (scores(up, key).status == Some(0)) == works);
}

#[test]
fn keys_are_created_required_rotated_and_revoked() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("keys.toml").display().to_string();
    let key = keys("create --tenant lab --id first --expires 30d", &file);
    assert!(key.starts_with("ak_first_"), "{key}");
    let up = UpServer::start(&golden("gemma2-v4"), &["--keys", &file]);

    let refused = scores(&up, "");
    assert_eq!(refused.status, Some(2));
    assert!(refused.stderr.contains("a key is needed"), "{}", refused.stderr);

    let scored = scores(&up, &key);
    assert_eq!((scored.status, scored.stdout.lines().count()), (Some(0), 2), "{}", scored.stderr);

    let status = assay(&["status", "--endpoint", &up.endpoint, "--api-key", &key], b"");
    assert_eq!(status.status, Some(0), "{}", status.stderr);
    assert_eq!(assay(&["status", "--endpoint", &up.endpoint], b"").status, Some(2));

    let second = keys("rotate first --overlap 0s", &file);
    wait_for_key(&up, &second, true);
    assert_eq!(scores(&up, &key).status, Some(2));

    let other = keys("create --tenant other --models none", &file);
    wait_for_key(&up, &second, true);
    let listed = keys("list", &file);
    assert!(listed.contains("first") && listed.contains("other") && !listed.contains(&second[10..]), "{listed}");

    keys("revoke first", &file);
    wait_for_key(&up, &second, false);
    let forbidden = scores(&up, &other);
    assert!(forbidden.stdout.contains("may not use the model"), "{}{}", forbidden.stdout, forbidden.stderr);
}

#[test]
fn every_replaced_secret_is_good_until_its_time_is_over() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("keys.toml").display().to_string();
    let mut secrets = vec![keys("create --tenant lab --id first", &file)];
    let up = UpServer::start(&golden("gemma2-v4"), &["--keys", &file]);

    for _ in 0..3 {
        secrets.push(keys("rotate first", &file));
    }
    wait_for_key(&up, &secrets[3], true);
    for key in &secrets {
        assert_eq!(scores(&up, key).status, Some(0), "{key}");
    }
    assert_eq!(keys("list", &file).lines().count(), 2);

    // without an overlap only the new secret is valid, and a revoked key is not
    let last = keys("rotate first --overlap 0s", &file);
    wait_for_key(&up, &last, true);
    assert!(secrets.iter().all(|key| scores(&up, key).status == Some(2)));

    keys("revoke first", &file);
    wait_for_key(&up, &last, false);
    assert_eq!(std::fs::read_to_string(&file).unwrap(), "[keys]\n");
}

#[test]
fn a_run_stops_at_a_spent_budget_and_resumes_with_another_key() {
    let folder = tempfile::tempdir().unwrap();
    let path = |name: &str| folder.path().join(name).display().to_string();
    let file = path("keys.toml");
    let input = path("rows.jsonl");
    let output = path("scores.jsonl");
    let [poor, rich] =
        ["create --tenant poor --budget 500/month", "create --tenant rich"].map(|line| keys(line, &file));
    let up = UpServer::start(&golden("gemma2-v4"), &["--keys", &file]);
    let rows = messages(&golden_rows("gemma2-v4"));
    std::fs::write(&input, &rows).unwrap();
    let score = |key: &str| {
        let files = ["--input", &input, "--output", &output];
        assay(&[&["score", "--endpoint", &up.endpoint, "--api-key", key], &files[..]].concat(), b"")
    };

    let start = Instant::now();
    let stopped = score(&poor);
    assert_eq!(stopped.status, Some(2), "{}", stopped.stderr);
    assert!(stopped.stderr.contains("500 tokens a month: retry in"), "{}", stopped.stderr);
    assert!(start.elapsed() < RELOAD_TIMEOUT, "nobody waits for another month");

    let resumed = score(&rich);
    assert_eq!(resumed.status, Some(0), "{}", resumed.stderr);
    let scores = std::fs::read_to_string(&output).unwrap();
    assert_eq!(scores.lines().count(), rows.lines().count());
    assert!(scores.lines().all(|line| line.contains(r#""status":["ok"]"#)), "{scores}");
}

#[test]
fn an_update_changes_only_what_it_names() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("keys.toml").display().to_string();
    keys("create --tenant a.b --id first --share 2", &file);
    let read = || std::fs::read_to_string(&file).unwrap();
    let original = read();

    keys("update first --budget 5/day --manages-models", &file);
    keys("update --tenant a.b --budget 6/day", &file);
    keys("update --tenant a.b --budget 7/month", &file);
    let added = "budget = \"5/day\"\nmanages_models = true\n\n[tenants.\"a.b\"]\nbudget = \"7/month\"\n";
    assert_eq!(read(), original.clone() + added);

    for (line, error) in [
        ("first", "nothing to change"),
        ("second --share 1", "there is no key second"),
        ("first --share 1 --unset share", "given too"),
        ("--tenant a.b --share 1", "only a budget"),
        ("--tenant ab --budget 1/day", "no key has the tenant ab"),
    ] {
        let arguments: Vec<_> = ["keys", "update", "--file", &file].into_iter().chain(line.split(' ')).collect();
        assert!(assay(&arguments, b"").stderr.contains(error), "{line}");
    }

    keys("update first --unset budget,manages-models", &file);
    keys("update --tenant a.b --unset budget", &file);
    assert_eq!(read(), original);
}

#[test]
fn the_listing_the_headers_and_the_metrics_show_the_budget_of_a_tenant() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("keys.toml").display().to_string();
    let key = keys("create --tenant lab --tokens-per-minute 9000 --manages-models", &file);
    keys("create --tenant unseen --budget 5/day", &file);
    keys("update --tenant lab --budget 100000/month", &file);
    let up = UpServer::start(&golden("gemma2-v4"), &["--keys", &file]);
    let scored = assay(&["score", "--endpoint", &up.endpoint, "--api-key", &key], br#"{"input_ids": [2, 9, 9]}"#);
    assert_eq!(scored.status, Some(0), "{}", scored.stderr);

    let listed = keys(&format!("list --endpoint {} --api-key {key}", up.endpoint), &file);
    let listed = listed.split_whitespace().collect::<Vec<_>>().join(" ");
    assert!(
        listed.contains("manages-models") && listed.contains("STATE lab (all keys) 100000/month 3 99997"),
        "{listed}"
    );

    let (_, response) = get(&up.endpoint, "/api/status", &format!("localhost\r\nauthorization: Bearer {key}"));
    assert!(response.contains("x-assay-budget-remaining: 99997") && !response.contains("unseen"), "{response}");
    let gauge = r#"assay_gateway_budget_remaining_tokens{tenant="lab",key=""} 99997"#;
    wait_until(gauge, RELOAD_TIMEOUT, || up.get("/metrics").1.contains(gauge));
}
