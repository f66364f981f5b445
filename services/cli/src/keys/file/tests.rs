//! Tests that a change keeps the rest of a file as people wrote it.

use gateway::tenants::{KeyId, KeyPolicy, NewKey};

use super::*;

const HAND_WRITTEN: &str = "\
# who may call
[keys.a]
tenant = \"lab\" # of the third floor
sha256 = \"0000000000000000000000000000000000000000000000000000000000000000\"

[keys.a.replaced]
sha256 = \"0000000000000000000000000000000000000000000000000000000000000000\"
until = \"2027-01-31T00:00:00Z\"

# a night's run
[keys.b]
tenant = \"ppo\"
sha256 = \"0000000000000000000000000000000000000000000000000000000000000000\"
";

fn policy(tenant: &str) -> KeyPolicy {
    let table = format!("[keys.x]\ntenant = {tenant:?}\nsha256 = \"{}\"", NewKey::random(None).unwrap().sha256);
    let mut file: KeyFile = config::parse(Path::new("x"), &table).unwrap();
    file.keys.pop_first().unwrap().1
}

fn id(text: &str) -> KeyId {
    text.parse().unwrap()
}

#[test]
fn adding_and_removing_keys_preserves_comments_and_formatting() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("keys.toml");
    std::fs::write(&path, HAND_WRITTEN).unwrap();
    let read = || std::fs::read_to_string(&path).unwrap();

    change::<KeyPolicy>(&path, &id("c"), |current| {
        assert_eq!(current, None);
        Ok(Some(policy("new")))
    })
    .unwrap();
    assert!(read().starts_with(&format!("{HAND_WRITTEN}\n[keys.c]\ntenant = \"new\"\n")), "{}", read());

    change::<KeyPolicy>(&path, &id("c"), |current| Ok(current.map(|_| policy("newer")))).unwrap();
    assert!(read().starts_with(&format!("{HAND_WRITTEN}\n[keys.c]\ntenant = \"newer\"\n")), "{}", read());

    change::<KeyPolicy>(&path, &id("c"), |_| Ok(None)).unwrap();
    assert_eq!(read(), HAND_WRITTEN);

    change::<KeyPolicy>(&path, &id("a"), |_| Ok(None)).unwrap();
    let (_, rest) = HAND_WRITTEN.split_once("# a night's run").unwrap();
    assert_eq!(read(), format!("# who may call\n\n# a night's run{rest}"));
    assert_eq!(std::fs::read_dir(&folder).unwrap().count(), 1);
}

#[test]
fn removing_the_last_key_leaves_an_empty_keys_table() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("keys.toml");
    for _ in 0..2 {
        change::<KeyPolicy>(&path, &id("a"), |_| Ok(Some(policy("lab")))).unwrap();
        change::<KeyPolicy>(&path, &id("a"), |_| Ok(None)).unwrap();
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "[keys]\n");
    }
}

#[test]
fn a_failed_write_leaves_no_temporary_file() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("keys.toml");
    let temporary = folder.path().join("keys.new");

    // Left over from an attempt with a full disk.
    std::fs::write(&temporary, "").unwrap();
    change::<KeyPolicy>(&path, &id("a"), |_| Ok(Some(policy("lab")))).unwrap();
    assert!(!temporary.exists());

    // A folder at the path cannot be replaced.
    std::fs::remove_file(&path).unwrap();
    std::fs::create_dir(&path).unwrap();
    assert!(replace_file(&path, "[keys]").is_err());
    assert!(!temporary.exists());
}

#[test]
fn new_key_files_are_private_and_symlinks_are_preserved() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("keys.toml");
    let link = folder.path().join("link");
    change::<KeyPolicy>(&path, &id("a"), |_| Ok(Some(policy("lab")))).unwrap();
    assert_eq!(std::fs::metadata(&path).unwrap().mode() & 0o777, NEW_FILE_MODE);

    std::os::unix::fs::symlink(&path, &link).unwrap();
    change::<KeyPolicy>(&link, &id("b"), |_| Ok(Some(policy("lab")))).unwrap();
    assert!(std::fs::symlink_metadata(&link).unwrap().is_symlink());
    assert_eq!(config::load::<KeyFile>(&path).unwrap().keys.len(), 2);
}

#[test]
fn a_key_file_that_cannot_be_edited_is_left_unchanged() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("keys.toml");
    let quoted = HAND_WRITTEN.replace("[keys.b]", "[keys.\"b\"]");

    for (text, expected) in [(&*quoted, "edit the file by hand"), ("[keys.a]\ntenants = 1", "unknown field")] {
        std::fs::write(&path, text).unwrap();
        let error = change::<KeyPolicy>(&path, &id("b"), |_| Ok(None)).unwrap_err();
        assert!(format!("{error:#}").contains(expected), "{error:#}");
        assert_eq!(std::fs::read_to_string(&path).unwrap(), text);
    }
}
