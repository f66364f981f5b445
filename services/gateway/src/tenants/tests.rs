//! Tests the authentication of keys, and the errors of invalid keys and files.

use std::path::Path;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use discovery::{Change, Incarnation, Key as RegistryKey};
use runtime::config;
use tokio::time::sleep;

use super::charge::Refused;
use super::limiter::Limit;
use super::stock::Then;
use super::*;

/// Returns a file with a key for each tenant, whose id is the tenant's name, and the keys.
pub(crate) fn file(tenants: &[(&str, &str)]) -> (String, Vec<String>) {
    let key = |(tenant, terms): &(&str, &str)| {
        let new = NewKey::random(Some(tenant.parse().unwrap())).unwrap();
        (format!("[keys.{tenant}]\ntenant = {tenant:?}\nsha256 = \"{}\"\n{terms}\n", new.sha256), new.text)
    };
    tenants.iter().map(key).unzip()
}

pub(crate) fn bearer(key: &str) -> HeaderMap {
    [("authorization".parse().unwrap(), format!("Bearer {key}").parse().unwrap())].into_iter().collect()
}

fn accounts(path: &Path) -> Result<Accounts, StartError> {
    let options = KeyOptions { file: Some(path.to_owned()), ..KeyOptions::default() };
    let shares = Tenants([("lab".to_owned(), NonZeroU32::new(2).unwrap())].into());
    Accounts::start(&options, shares, &Registry::memory(), &CancellationToken::new())
}

#[track_caller]
fn refused(accounts: &Accounts, headers: &HeaderMap) -> (Code, String) {
    let problem = accounts.identify(headers).unwrap_err();
    (problem.code, problem.message)
}

#[tokio::test]
async fn a_key_identifies_its_tenant_and_invalid_keys_are_refused() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("keys.toml");
    let (text, keys) = file(&[("lab", ""), ("heavy", "share = 5"), ("old", "expires = \"2020-01-31\"")]);
    std::fs::write(&path, text).unwrap();
    let accounts = accounts(&path).unwrap();
    let shares = keys[..2].iter().map(|key| accounts.identify(&bearer(key)).unwrap());
    let shares: Vec<_> = shares.map(|it| (it.tenant.as_str().to_owned(), it.weight.get())).collect();
    // a key without a share has the share in the settings
    assert_eq!(shares, [("lab".to_owned(), 2), ("heavy".to_owned(), 5)]);
    assert_eq!(&*accounts.holder(&bearer(&keys[1])), "heavy");
    assert_eq!(["lab", "old", "x"].map(|tenant| accounts.label(tenant)), ["lab", "old", "other"]);

    let unknown = (Code::Unauthenticated, "the key is not known, or was revoked".to_owned());
    let other_secret = format!("{}x", keys[0]);
    let other_id = keys[0].replace("ak_lab", "ak_heavy");
    for wrong in [&*other_secret, &other_id, "ak_nobody_secret"] {
        assert_eq!(refused(&accounts, &bearer(wrong)), unknown, "{wrong}");
        assert_eq!(&*accounts.holder(&bearer(wrong)), "");
    }
    let expired = "the key old expired at 2020-01-31T00:00:00Z".to_owned();
    assert_eq!(refused(&accounts, &bearer(&keys[2])), (Code::Unauthenticated, expired));
    for none in ["", "ak_", "ak__", "ak_lab", "ak_lab_", "ak__x", "lab"] {
        assert!(refused(&accounts, &bearer(none)).1.starts_with("expected authorization: Bearer"), "{none}");
    }
    assert!(refused(&accounts, &HeaderMap::new()).1.starts_with("a key is needed"));
}

#[tokio::test]
async fn an_address_may_hold_the_key() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("keys.toml");
    let (text, keys) = file(&[("lab", "")]);
    std::fs::write(&path, text).unwrap();
    let (accounts, key) = (accounts(&path).unwrap(), &keys[0]);
    // clients turn http://NAME:PASSWORD@host into this header
    let basic = |pair: &str| {
        let value = format!("Basic {}", BASE64.encode(pair)).parse().unwrap();
        [("authorization".parse().unwrap(), value)].into_iter().collect::<HeaderMap>()
    };
    for pair in [format!("{key}:"), format!("assay:{key}"), format!(":{key}"), format!("{key}:x")] {
        assert_eq!(accounts.identify(&basic(&pair)).unwrap().tenant.as_str(), "lab", "{pair}");
    }
    for pair in ["", ":", "lab:", key, &format!("{key}x:"), &format!("x:{key}x")] {
        assert_eq!(refused(&accounts, &basic(pair)).0, Code::Unauthenticated, "{pair}");
    }
    let headers = [("authorization".parse().unwrap(), "Basic ?".parse().unwrap())].into_iter().collect();
    assert_eq!(refused(&accounts, &headers).0, Code::Unauthenticated);
}

#[tokio::test]
async fn a_tenant_that_is_named_must_be_that_of_the_key() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("keys.toml");
    let (text, keys) = file(&[("lab", "")]);
    std::fs::write(&path, text).unwrap();
    let accounts = accounts(&path).unwrap();
    let mut headers = bearer(&keys[0]);
    headers.insert(TENANT_KEY, "lab".parse().unwrap());
    assert!(accounts.identify(&headers).is_ok());
    headers.insert(TENANT_KEY, "heavy".parse().unwrap());
    let message = "x-assay-tenant: the key lab belongs to the tenant lab, not to \"heavy\"".to_owned();
    assert_eq!(refused(&accounts, &headers), (Code::Forbidden, message));
}

#[tokio::test]
async fn without_keys_calls_name_their_tenant() {
    let shares = Tenants([("lab".to_owned(), NonZeroU32::new(2).unwrap())].into());
    let none = KeyOptions::default();
    let accounts = Accounts::start(&none, shares, &Registry::memory(), &CancellationToken::new()).unwrap();
    let headers =
        |name: &str| [(TENANT_KEY.parse().unwrap(), name.parse().unwrap())].into_iter().collect::<HeaderMap>();
    let known = accounts.identify(&headers("lab")).unwrap();
    assert_eq!((known.tenant.as_str(), known.weight.get()), ("lab", 2));
    assert_eq!(accounts.identify(&HeaderMap::new()).unwrap().tenant.as_str(), "default");
    assert_eq!(["lab", "default", "x"].map(|tenant| accounts.label(tenant)), ["lab", "default", "other"]);
    for wrong in ["", &"x".repeat(65)] {
        assert_eq!(refused(&accounts, &headers(wrong)).0, Code::BadRequest);
    }
}

#[test]
fn a_replaced_secret_is_good_until_its_time_is_over() {
    let [old, new] = [(); 2].map(|()| NewKey::random(Some("a".parse().unwrap())).unwrap());
    let text = format!(
        "[keys.a]\ntenant = \"lab\"\nsha256 = \"{}\"\nreplaced = {{ sha256 = \"{}\", until = \"2027-01-31\" }}",
        new.sha256, old.sha256
    );
    let policy = policy::Policy::new(config::parse::<KeyFile>(Path::new("x"), &text).unwrap().keys);
    let is_good = |key: &NewKey, day: &str| policy.authenticate(&bearer(&key.text), day.parse().unwrap()).is_ok();
    assert_eq!(["2027-01-30", "2027-01-31"].map(|day| is_good(&old, day)), [true, false]);
    assert_eq!(["2027-01-30", "2027-01-31"].map(|day| is_good(&new, day)), [true, true]);
}

#[test]
fn secrets_before_the_last_two_are_good_until_their_time_is_over() {
    let [first, second, last] = [(); 3].map(|()| NewKey::random(Some("a".parse().unwrap())).unwrap());
    let text = format!(
        "[keys.a]\ntenant = \"lab\"\nsha256 = \"{}\"\nreplaced = {{ sha256 = \"{}\", until = \"2027-02-02\" }}\n\
         [keys.a--earlier-1]\ntenant = \"lab\"\nsha256 = \"{}\"\nexpires = \"2027-02-01\"",
        last.sha256, second.sha256, first.sha256
    );
    let policy = |text: &str| policy::Policy::new(config::parse::<KeyFile>(Path::new("x"), text).unwrap().keys);
    let are_good = |policy: &policy::Policy, day: &str| {
        [&first, &second, &last].map(|key| policy.authenticate(&bearer(&key.text), day.parse().unwrap()).is_ok())
    };
    let all = policy(&text);
    assert_eq!(all.len(), 1);
    assert_eq!(are_good(&all, "2027-01-31"), [true, true, true]);
    assert_eq!(are_good(&all, "2027-02-01"), [false, true, true]);
    // an earlier secret is not a key by itself, and is invalid without the key that it belongs to
    let itself = first.text.replace("ak_a_", "ak_a--earlier-1_");
    assert!(all.authenticate(&bearer(&itself), "2027-01-31".parse().unwrap()).is_err());
    assert_eq!(are_good(&policy(&text.replace("[keys.a]", "[keys.b]")), "2027-01-31"), [false, false, false]);
}

#[test]
fn invalid_key_files_are_refused_with_line_and_field() {
    let digest = "0".repeat(64);
    let good = format!("[keys.a]\ntenant = \"lab\"\nsha256 = \"{digest}\"\n");
    assert!(config::parse::<KeyFile>(Path::new("k"), &good).is_ok());
    for (more, expected) in [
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
        let error = config::parse::<KeyFile>(Path::new("k"), &format!("{good}{more}")).unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_file_is_read_again_and_a_broken_one_changes_nothing() {
    let folder = tempfile::tempdir().unwrap();
    // as in Kubernetes: the file is behind a link to a folder, which is replaced as a whole
    let (path, data) = (folder.path().join("keys.toml"), folder.path().join("data"));
    let version = |name: &str, text: &str| {
        let (version, link) = (folder.path().join(name), folder.path().join("next"));
        std::fs::create_dir(&version).unwrap();
        std::fs::write(version.join("keys.toml"), text).unwrap();
        std::os::unix::fs::symlink(&version, &link).unwrap();
        std::fs::rename(&link, &data).unwrap();
    };
    let ((first, old), (second, new)) = (file(&[("a", "")]), file(&[("b", "")]));
    version("1", "[keys.a]");
    std::os::unix::fs::symlink(data.join("keys.toml"), &path).unwrap();
    let error = accounts(&path).err().unwrap().to_string();
    assert!(error.contains("keys.toml:1: keys.a: missing field `tenant`"), "{error}");
    version("empty", "\n");
    let error = accounts(&path).err().unwrap().to_string();
    assert!(error.contains("keys.toml:1: the file has no keys"), "{error}");
    version("2", &first);
    let accounts = accounts(&path).unwrap();
    let are_good = || [&old[0], &new[0]].map(|key| accounts.identify(&bearer(key)).is_ok());
    assert_eq!(are_good(), [true, false]);
    for (name, text, expected) in [
        ("3", "[keys.a]", [true, false]),
        ("4", &*second, [false, true]),
        // an emptied file is invalid, but a file may state that there are no keys
        ("5", "", [false, true]),
        ("6", "# nothing\n", [false, true]),
        ("7", "[keys]\n", [false, false]),
        ("8", &first, [true, false]),
    ] {
        version(name, text);
        sleep(Duration::from_secs(5)).await;
        assert_eq!(are_good(), expected, "{name}");
    }
    std::fs::remove_file(&path).unwrap();
    sleep(Duration::from_secs(5)).await;
    assert_eq!(are_good(), [true, false]);
}

#[tokio::test(start_paused = true)]
async fn registry_keys_are_unavailable_until_the_first_sync_and_then_follow_changes() {
    let memory = discovery::Memory::new();
    let (here, registry) = (memory.another(), memory.registry());
    here.set_reachable(false);
    let options = KeyOptions { registry: true, ..KeyOptions::default() };
    let accounts = Accounts::start(&options, Tenants::default(), &here.registry(), &CancellationToken::new()).unwrap();
    let (text, keys) = file(&[("a", "")]);
    let policy = config::parse::<KeyFile>(Path::new("x"), &text).unwrap().keys.pop_first().unwrap().1;
    let write = async |value: Option<Vec<u8>>| {
        let key = RegistryKey::new(format!("{REGISTRY_KEYS}/a")).unwrap();
        let seen = registry.list(&key.folder()).await.unwrap().first().map_or(0, |member| member.revision);
        assert!(registry.change(&[Change { key, seen, value }], Incarnation::new(1)).await.unwrap());
        sleep(Duration::from_secs(1)).await;
    };
    write(Some(serde_json::to_vec(&policy).unwrap())).await;
    assert_eq!(refused(&accounts, &bearer(&keys[0])).0, Code::Unavailable);
    here.set_reachable(true);
    sleep(Duration::from_secs(1)).await;
    let is_good = || accounts.identify(&bearer(&keys[0])).is_ok();
    assert!(is_good());
    // an invalid entry changes nothing, also when all entries are listed again
    write(Some(b"{}".to_vec())).await;
    here.break_watches();
    sleep(Duration::from_secs(1)).await;
    assert!(is_good());
    write(None).await;
    assert!(!is_good());
}

#[test]
fn calls_wait_for_a_budget_only_if_it_renews_soon() {
    let pause = |limit, minutes: u64, waits| {
        let after = Duration::from_mins(minutes);
        let problem = Problem { retry_after: Some(after), ..Problem::new(Code::Limited, "") };
        Refused { limit, then: Then::Later(after), problem }.pause(waits)
    };
    assert_eq!(pause(Limit::Budget, 10, true), Some(Duration::from_mins(10)));
    assert_eq!(pause(Limit::Budget, 11, true), None);
    assert_eq!(pause(Limit::Tokens, 11, true), Some(Duration::from_mins(11)));
    assert_eq!(pause(Limit::Tokens, 1, false), None);
}
