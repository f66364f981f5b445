//! Tests the authentication of keys, and the errors of invalid keys and files.

use std::num::NonZeroU32;
use std::path::Path;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use discovery::{Change, Incarnation, Key as RegistryKey, Registry};
use limits::{Limit, LimitExceeded, Retry};
use proto::TENANT_KEY;
use proto::v1::ProblemCode as Code;
use runtime::axum::http::HeaderMap;
use runtime::config;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::charge::Rejection;
use super::key_set::KeySet;
use super::*;
use crate::error::StartError;
use crate::problem::Problem;

/// Creates a key for each tenant, with these further settings. The id of a key is the name of its tenant. Returns the
/// text of the keys file, and the keys.
pub(crate) fn key_file(tenants: &[(&str, &str)]) -> (String, Vec<String>) {
    let mut text = String::new();
    let mut keys = Vec::new();
    for (tenant, settings) in tenants {
        let key = NewKey::random(Some(tenant.parse().unwrap())).unwrap();
        text += &format!("[keys.{tenant}]\ntenant = {tenant:?}\nsha256 = \"{}\"\n{settings}\n", key.sha256);
        keys.push(key.text);
    }
    (text, keys)
}

fn header(name: &str, value: &str) -> HeaderMap {
    [(name.parse().unwrap(), value.parse().unwrap())].into_iter().collect()
}

fn bearer(key: &str) -> HeaderMap {
    header("authorization", &format!("Bearer {key}"))
}

fn parse_keys(text: &str) -> KeySet {
    KeySet::new(config::parse::<KeyFile>(Path::new("x"), text).unwrap(), None)
}

/// Starts accounts with a key for each tenant, as [`file`] creates them. Returns the accounts and the keys.
fn start_with_keys(tenants: &[(&str, &str)]) -> (Accounts, Vec<String>) {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("keys.toml");
    let (text, keys) = key_file(tenants);
    std::fs::write(&path, text).unwrap();
    (start_with_file(&path).unwrap(), keys)
}

fn start_with_file(path: &Path) -> Result<Accounts, StartError> {
    let options = KeyOptions { file: Some(path.to_owned()), ..KeyOptions::default() };
    let weights = Tenants([("lab".to_owned(), NonZeroU32::new(2).unwrap())].into());
    Accounts::start(&options, weights, &Registry::memory(), &CancellationToken::new())
}

#[track_caller]
fn refusal(accounts: &Accounts, headers: &HeaderMap) -> Problem {
    accounts.identify(headers).unwrap_err()
}

#[track_caller]
fn assert_refused(accounts: &Accounts, headers: &HeaderMap, code: Code, message: &str) {
    let problem = refusal(accounts, headers);
    assert_eq!((problem.code, problem.message.as_str()), (code, message), "{headers:?}");
}

#[tokio::test]
async fn a_key_identifies_its_tenant_and_invalid_keys_are_refused() {
    let (accounts, keys) = start_with_keys(&[("lab", ""), ("heavy", "share = 5"), ("old", "expires = \"2020-01-31\"")]);

    // A key without a share has the weight in the settings.
    let lab = accounts.identify(&bearer(&keys[0])).unwrap();
    let heavy = accounts.identify(&bearer(&keys[1])).unwrap();
    assert_eq!((lab.tenant.as_str(), lab.weight.get()), ("lab", 2));
    assert_eq!((heavy.tenant.as_str(), heavy.weight.get()), ("heavy", 5));
    assert_eq!(&*accounts.memory_tenant(&bearer(&keys[1])), "heavy");
    assert_eq!(["lab", "old", "x"].map(|tenant| accounts.metrics_label(tenant)), ["lab", "old", "other"]);

    let other_secret = format!("{}x", keys[0]);
    let other_id = keys[0].replace("ak_lab", "ak_heavy");
    for invalid in [&*other_secret, &other_id, "ak_nobody_secret"] {
        assert_refused(&accounts, &bearer(invalid), Code::Unauthenticated, "the key is not known, or was revoked");
        assert_eq!(&*accounts.memory_tenant(&bearer(invalid)), "");
    }

    assert_refused(&accounts, &bearer(&keys[2]), Code::Unauthenticated, "the key old expired at 2020-01-31T00:00:00Z");
    for malformed in ["", "ak_", "ak__", "ak_lab", "ak_lab_", "ak__x", "lab"] {
        let message = refusal(&accounts, &bearer(malformed)).message;
        assert!(message.starts_with("expected authorization: Bearer"), "{malformed}");
    }
    assert!(refusal(&accounts, &HeaderMap::new()).message.starts_with("a key is needed"));
}

#[tokio::test]
async fn an_address_may_hold_the_key() {
    let (accounts, keys) = start_with_keys(&[("lab", "")]);
    let key = &keys[0];
    // Clients turn http://NAME:PASSWORD@host into this header.
    let basic = |pair: &str| header("authorization", &format!("Basic {}", BASE64.encode(pair)));

    for pair in [format!("{key}:"), format!("assay:{key}"), format!(":{key}"), format!("{key}:x")] {
        assert_eq!(accounts.identify(&basic(&pair)).unwrap().tenant.as_str(), "lab", "{pair}");
    }
    for pair in ["", ":", "lab:", key, &format!("{key}x:"), &format!("x:{key}x")] {
        assert_eq!(refusal(&accounts, &basic(pair)).code, Code::Unauthenticated, "{pair}");
    }
    assert_eq!(refusal(&accounts, &header("authorization", "Basic ?")).code, Code::Unauthenticated);
}

#[tokio::test]
async fn a_tenant_that_is_named_must_be_that_of_the_key() {
    let (accounts, keys) = start_with_keys(&[("lab", "")]);
    let mut headers = bearer(&keys[0]);

    headers.insert(TENANT_KEY, "lab".parse().unwrap());
    assert!(accounts.identify(&headers).is_ok());

    headers.insert(TENANT_KEY, "heavy".parse().unwrap());
    let message = "x-assay-tenant: the key lab belongs to the tenant lab, not to \"heavy\"";
    assert_refused(&accounts, &headers, Code::Forbidden, message);
}

#[tokio::test]
async fn without_keys_calls_name_their_tenant() {
    let weights = Tenants([("lab".to_owned(), NonZeroU32::new(2).unwrap())].into());
    let options = KeyOptions::default();
    let accounts = Accounts::start(&options, weights, &Registry::memory(), &CancellationToken::new()).unwrap();

    let lab = accounts.identify(&header(TENANT_KEY, "lab")).unwrap();
    assert_eq!((lab.tenant.as_str(), lab.weight.get()), ("lab", 2));
    assert_eq!(accounts.identify(&HeaderMap::new()).unwrap().tenant.as_str(), "default");
    assert_eq!(["lab", "default", "x"].map(|tenant| accounts.metrics_label(tenant)), ["lab", "default", "other"]);

    for invalid in ["", &"x".repeat(65)] {
        assert_eq!(refusal(&accounts, &header(TENANT_KEY, invalid)).code, Code::BadRequest);
    }
}

#[test]
fn a_replaced_secret_is_good_until_its_time_is_over() {
    let [old, new] = [(); 2].map(|()| NewKey::random(Some("a".parse().unwrap())).unwrap());
    let text = format!(
        "[keys.a]\ntenant = \"lab\"\nsha256 = \"{}\"\nreplaced = {{ sha256 = \"{}\", until = \"2027-01-31\" }}",
        new.sha256, old.sha256
    );
    let key_set = parse_keys(&text);
    let is_accepted = |key: &NewKey, day: &str| key_set.authenticate(&bearer(&key.text), day.parse().unwrap()).is_ok();

    assert_eq!(["2027-01-30", "2027-01-31"].map(|day| is_accepted(&old, day)), [true, false]);
    assert_eq!(["2027-01-30", "2027-01-31"].map(|day| is_accepted(&new, day)), [true, true]);
}

#[test]
fn secrets_before_the_last_two_are_good_until_their_time_is_over() {
    let [first, second, last] = [(); 3].map(|()| NewKey::random(Some("a".parse().unwrap())).unwrap());
    let text = format!(
        "[keys.a]\ntenant = \"lab\"\nsha256 = \"{}\"\nreplaced = {{ sha256 = \"{}\", until = \"2027-02-02\" }}\n\
         [keys.a--earlier-1]\ntenant = \"lab\"\nsha256 = \"{}\"\nexpires = \"2027-02-01\"",
        last.sha256, second.sha256, first.sha256
    );
    let are_accepted = |key_set: &KeySet, day: &str| {
        [&first, &second, &last].map(|key| key_set.authenticate(&bearer(&key.text), day.parse().unwrap()).is_ok())
    };

    let key_set = parse_keys(&text);
    assert_eq!(key_set.len(), 1);
    assert_eq!(are_accepted(&key_set, "2027-01-31"), [true, true, true]);
    assert_eq!(are_accepted(&key_set, "2027-02-01"), [false, true, true]);

    // An earlier secret is not a key by itself, and is invalid without the key that it belongs to.
    let as_own_key = first.text.replace("ak_a_", "ak_a--earlier-1_");
    assert!(key_set.authenticate(&bearer(&as_own_key), "2027-01-31".parse().unwrap()).is_err());
    assert_eq!(are_accepted(&parse_keys(&text.replace("[keys.a]", "[keys.b]")), "2027-01-31"), [false, false, false]);
}

#[test]
fn invalid_key_files_are_refused_with_line_and_field() {
    let digest = "0".repeat(64);
    let valid = format!("[keys.a]\ntenant = \"lab\"\nsha256 = \"{digest}\"\n");
    assert!(config::parse::<KeyFile>(Path::new("k"), &valid).is_ok());

    for (addition, expected) in [
        ("models = \"m\"", "k:4: keys.a.models: invalid type"),
        ("share = 0", "k:4: keys.a.share: invalid value"),
        ("shares = 1", "k:4: keys.a.shares: unknown field"),
        ("expires = \"tomorrow\"", "k:4: keys.a.expires: \"tomorrow\" is not a time"),
        ("expires = \"2027-01-31T12:00\"", "k:4: keys.a.expires: \"2027-01-31T12:00\" is not a time"),
        ("fingerprint = \"abc\"", "k:4: keys.a.fingerprint: \"abc\" is not a fingerprint"),
        ("[keys.b_c]\ntenant = \"lab\"", "\"b_c\" is not a valid key id"),
        ("[keys.b]\ntenant = \"\"", "k:5: keys.b.tenant: \"\" is not a valid tenant name"),
        ("[keys.b]\ntenant = \"x\"\nsha256 = \"12\"", "k:6: keys.b.sha256: expected the 64 hexadecimal digits"),
    ] {
        let error = config::parse::<KeyFile>(Path::new("k"), &format!("{valid}{addition}")).unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_file_is_read_again_and_a_broken_one_changes_nothing() {
    let folder = tempfile::tempdir().unwrap();
    // As in Kubernetes, the file is behind a link to a folder, which is replaced as a whole.
    let path = folder.path().join("keys.toml");
    let data = folder.path().join("data");
    let publish = |name: &str, text: &str| {
        let version = folder.path().join(name);
        let link = folder.path().join("next");
        std::fs::create_dir(&version).unwrap();
        std::fs::write(version.join("keys.toml"), text).unwrap();
        std::os::unix::fs::symlink(&version, &link).unwrap();
        std::fs::rename(&link, &data).unwrap();
    };
    let (old_file, old_keys) = key_file(&[("a", "")]);
    let (new_file, new_keys) = key_file(&[("b", "")]);

    publish("1", "[keys.a]");
    std::os::unix::fs::symlink(data.join("keys.toml"), &path).unwrap();
    let error = start_with_file(&path).err().unwrap().to_string();
    assert!(error.contains("keys.toml:1: keys.a: missing field `tenant`"), "{error}");

    publish("empty", "\n");
    let error = start_with_file(&path).err().unwrap().to_string();
    assert!(error.contains("keys.toml:1: the file has no keys"), "{error}");

    publish("2", &old_file);
    let accounts = start_with_file(&path).unwrap();
    let are_accepted = || [&old_keys[0], &new_keys[0]].map(|key| accounts.identify(&bearer(key)).is_ok());
    assert_eq!(are_accepted(), [true, false]);

    for (name, text, expected) in [
        ("3", "[keys.a]", [true, false]),
        ("4", &*new_file, [false, true]),
        // An emptied file is invalid, but a file may state that there are no keys.
        ("5", "", [false, true]),
        ("6", "# nothing\n", [false, true]),
        ("7", "[keys]\n", [false, false]),
        ("8", &old_file, [true, false]),
    ] {
        publish(name, text);
        sleep(Duration::from_secs(5)).await;
        assert_eq!(are_accepted(), expected, "{name}");
    }

    std::fs::remove_file(&path).unwrap();
    sleep(Duration::from_secs(5)).await;
    assert_eq!(are_accepted(), [true, false]);
}

#[tokio::test(start_paused = true)]
async fn registry_keys_are_unavailable_until_the_first_sync_and_then_follow_changes() {
    let memory = discovery::Memory::new();
    let gateway_connection = memory.new_connection();
    let registry = memory.registry();
    gateway_connection.set_reachable(false);
    let options = KeyOptions { registry: true, ..KeyOptions::default() };
    let accounts =
        Accounts::start(&options, Tenants::default(), &gateway_connection.registry(), &CancellationToken::new())
            .unwrap();

    let (text, keys) = key_file(&[("a", "")]);
    let policy = config::parse::<KeyFile>(Path::new("x"), &text).unwrap().keys.pop_first().unwrap().1;
    let write = async |value: Option<Vec<u8>>| {
        let key = RegistryKey::new("tenants/keys/a").unwrap();
        let seen = registry.list(&key.folder()).await.unwrap().first().map_or(0, |member| member.revision);
        assert!(registry.change(&[Change { key, expected_revision: seen, value }], Incarnation::new(1)).await.unwrap());
        sleep(Duration::from_secs(1)).await;
    };

    write(Some(serde_json::to_vec(&policy).unwrap())).await;
    assert_eq!(refusal(&accounts, &bearer(&keys[0])).code, Code::Unavailable);

    gateway_connection.set_reachable(true);
    sleep(Duration::from_secs(1)).await;
    let is_accepted = || accounts.identify(&bearer(&keys[0])).is_ok();
    assert!(is_accepted());

    // An invalid entry changes nothing, also when all entries are listed again.
    write(Some(b"{}".to_vec())).await;
    gateway_connection.break_watches();
    sleep(Duration::from_secs(1)).await;
    assert!(is_accepted());

    write(None).await;
    assert!(!is_accepted());
}

#[test]
fn calls_wait_for_a_budget_only_if_it_renews_soon() {
    let retry_delay = |limit, minutes: u64, may_queue| {
        let delay = Duration::from_mins(minutes);
        let problem = Problem { retry_after: Some(delay), ..Problem::new(Code::Limited, "") };
        Rejection { exceeded: LimitExceeded { limit, retry: Retry::After(delay) }, problem }.retry_delay(may_queue)
    };

    assert_eq!(retry_delay(Limit::Budget, 10, true), Some(Duration::from_mins(10)));
    assert_eq!(retry_delay(Limit::Budget, 11, true), None);
    assert_eq!(retry_delay(Limit::Tokens, 11, true), Some(Duration::from_mins(11)));
    assert_eq!(retry_delay(Limit::Tokens, 1, false), None);
}

#[tokio::test]
async fn a_key_that_is_pinned_to_a_generation_keeps_its_weights_across_restarts() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("keys.toml");
    let (text, keys) = key_file(&[("pinned", "generation = 2"), ("free", "")]);
    std::fs::write(&path, text).unwrap();
    let options = KeyOptions { file: Some(path), ..KeyOptions::default() };

    for (key, generation, fingerprint, is_served) in
        [(0, 1, "a", false), (0, 2, "b", true), (0, 2, "c", false), (1, 2, "c", true), (0, 2, "b", true)]
    {
        let accounts =
            Accounts::start(&options, Tenants::default(), &Registry::memory(), &CancellationToken::new()).unwrap();
        let header = ("authorization".parse().unwrap(), format!("Bearer {}", keys[key]).parse().unwrap());
        let account = accounts.identify(&[header].into_iter().collect()).unwrap();

        let fingerprints = protocol::Fingerprints::default();
        let served = super::ServedWeights { generation, fingerprint, fingerprints: Some(&fingerprints) };
        let result = accounts.authorize(account.key.as_ref(), "m", Some(served));
        assert_eq!(result.is_ok(), is_served, "{fingerprint}: {result:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn gateways_share_pins_and_restore_them_in_a_registry_that_has_lost_them() {
    let (text, keys) = key_file(&[("pinned", "generation = 2")]);
    let headers = [("authorization".parse().unwrap(), format!("Bearer {}", keys[0]).parse().unwrap())];
    let registry = Registry::memory();
    let settle = || tokio::time::sleep(std::time::Duration::from_secs(1));

    // starts a gateway on a machine of its own, which goes on running
    let is_served = async |fingerprint: &str, digest: &str| {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("keys.toml");
        std::fs::write(&path, &text).unwrap();
        let options = KeyOptions { file: Some(path), ..KeyOptions::default() };
        let accounts = Accounts::start(&options, Tenants::default(), &registry, &CancellationToken::new()).unwrap();
        settle().await;

        let key = accounts.identify(&headers.clone().into_iter().collect()).unwrap().key;
        assert!(accounts.authorize(key.as_ref(), "a/b", None).is_ok(), "tokenizing needs no weights");
        let known =
            protocol::Fingerprints { model: fingerprint.into(), digest: Some(digest.into()), ..Default::default() };
        let served = super::ServedWeights { generation: 2, fingerprint, fingerprints: Some(&known) };
        accounts.authorize(key.as_ref(), "a/b", Some(served)).is_ok()
    };
    assert!(is_served("on a cpu", "first").await);
    assert!(!is_served("other", "second").await);

    let pin = registry.list(&discovery::Key::new("tenants/pins").unwrap().below()).await.unwrap().remove(0);
    let remove = discovery::Change { key: pin.key, expected_revision: pin.revision, value: None };
    assert!(registry.change(&[remove], discovery::Incarnation::random()).await.unwrap());
    assert!(!is_served("other", "second").await);
    assert!(is_served("on a gpu", "first").await);
}
