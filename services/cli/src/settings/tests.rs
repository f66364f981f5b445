//! Tests that files are read as written, unknown settings are refused, and `config show` prints the defaults.

use std::io::Write as _;
use std::num::NonZeroUsize;
use std::time::Duration;

use clap::Parser as _;
use serde_json::Value;

use super::*;

fn load<T: DeserializeOwned + JsonSchema>(text: &str) -> Result<T, String> {
    let mut file = tempfile::NamedTempFile::new().unwrap();
    file.write_all(text.as_bytes()).unwrap();
    let path = file.path().display().to_string();
    load_file(file.path()).map_err(|error| error.to_string().replace(&path, "FILE"))
}

#[test]
fn settings_are_loaded_from_a_file() {
    let gateway: GatewaySettings = load(
        r#"
        listen = "0.0.0.0:7000"
        [limits]
        message = "4MiB"
        timeout = "90s"
        [tenants]
        alice = 3
        [[models]]
        model = "Skywork/Skywork-Reward-Gemma-2-27B-v0.2"
        name = "27b"
        [registry]
        endpoints = ["http://a:2379", "http://b:2379"]
        "#,
    )
    .unwrap();

    assert_eq!(gateway.listen, "0.0.0.0:7000");
    assert_eq!((gateway.limits.message, gateway.limits.timeout), (4 << 20, Duration::from_secs(90)));
    assert_eq!(gateway.tenants.0["alice"].get(), 3);
    assert_eq!(gateway.registry.endpoints.len(), 2);
    assert_eq!(gateway.http, GatewaySettings::default().http);
    gateway.check().unwrap();

    let shard: ShardSettings = load("model = \"m\"\nranks = \"2..4\"\ntensor_parallel = 4").unwrap();
    assert_eq!(shard.ranks, Some("2..4".parse().unwrap()));
    shard.check().unwrap();

    let shard: ShardSettings =
        load("replica = \"a\"\n[[models]]\nmodel = \"x/27b\"\n[[models]]\nmodel = \"y\"\nname = \"x/8b\"").unwrap();
    shard.check().unwrap();

    let with_main = ShardSettings { model: ModelSettings::new("z"), ..shard.clone() }.per_model();
    assert_eq!(with_main.iter().map(|model| &*model.replica).collect::<Vec<_>>(), ["a", "a:27b", "a:x=2f8b"]);
    let models = shard.per_model();
    let models: Vec<_> = models.iter().map(|model| (&*model.model.source, &*model.replica, model.name())).collect();
    assert_eq!(models, [("x/27b", "a:27b", "27b".to_owned()), ("y", "a:x=2f8b", "x/8b".to_owned())]);
}

#[test]
fn the_default_model_name_is_that_of_the_symlink_and_not_its_target() {
    let folder = tempfile::tempdir().unwrap();
    let release = folder.path().join("release-7");
    std::fs::create_dir_all(release.join("inner")).unwrap();
    std::os::unix::fs::symlink(&release, folder.path().join("reward")).unwrap();

    let named = |path: &str| super::model::default_name(&folder.path().join(path).display().to_string());
    for (path, name) in [
        ("reward", "reward"),
        ("reward/", "reward"),
        ("reward/.", "reward"),
        ("release-7", "release-7"),
        // Such a path is named after the folder that it leads to.
        ("reward/inner/..", "release-7"),
    ] {
        assert_eq!(named(path), name, "{path}");
    }
    assert_eq!(super::model::default_name("hf://Skywork/Reward"), "Reward");
}

#[test]
fn the_keys_of_a_model_are_checked_in_every_table() {
    for key in ["typo", "bos", "name"] {
        let error = load::<ShardSettings>(&format!("model = 'm'\n{key} = 1")).unwrap_err();
        assert!(error.starts_with(&format!("FILE:2: {key}: ")), "{error}");

        let text = format!("[[models]]\nmodel = 'm'\n[[models]]\n{key} = 1");
        for error in [load::<ShardSettings>(&text).unwrap_err(), load::<GatewaySettings>(&text).unwrap_err()] {
            assert!(error.starts_with(&format!("FILE:4: models[1].{key}: ")), "{error}");
        }
    }
}

#[test]
fn invalid_settings_are_named_with_their_location() {
    let error = load::<ShardSettings>("model = \"m\"\nrankz = \"0..1\"").unwrap_err();
    assert!(error.starts_with("FILE:2:") && error.contains("rankz"), "{error}");
    let error = load::<ShardSettings>("ranks = \"2..1\"").unwrap_err();
    assert!(error.contains("ranks") && error.contains("0..2"), "{error}");
    let error = load::<GatewaySettings>("[limits]\nmessage = 4").unwrap_err();
    assert!(error.starts_with("FILE:2: limits.message"), "{error}");
    let error = load::<GatewaySettings>("[registry.tls]\nkeys = 1").unwrap_err();
    assert!(error.contains("registry.tls"), "{error}");

    let shard = |text: &str| load::<ShardSettings>(text).unwrap().check().unwrap_err().to_string();
    assert!(shard("").contains("--model"));
    assert_eq!(shard("model = \"m\"\nranks = \"0..2\""), "ranks 0..2 are out of range for a replica of 1 ranks");
    assert!(shard("model = \"m\"\n[patience]\nsilence = \"1ms\"").contains("silence"));
    for (setting, expected) in [
        ("threads = 5000", "threads: expected at most 1024"),
        ("patience.heartbeat = \"0s\"", "patience.heartbeat: expected more than 0s"),
        ("patience.forming = \"0s\"", "patience.forming: expected more than 0s"),
    ] {
        assert_eq!(shard(&format!("model = \"m\"\n{setting}")), expected);
    }

    for (settings, expected) in [
        ("models = [{ name = \"x\" }]", "models[0]: model is missing"),
        (
            "models = [{ model = \"a/m\" }, { model = \"b/m\" }]",
            "models[1]: the name m is already in use, choose another one",
        ),
        ("model = \"m\"\nmodels = [{ model = \"a/m\" }]", "models[0]: the name m is already in use"),
    ] {
        let error = shard(settings);
        assert!(error.starts_with(expected), "{error}");
    }

    let model = "models = [{ model = \"a/m\" }]";
    for (settings, expected) in [
        ("models = [{ name = \"x\" }]", "models[0]: model is missing"),
        (
            "models = [{ model = \"a/m\" }, { model = \"b/m\" }]",
            "models[1]: the name m is already in use, choose another one",
        ),
        ("limits.queue_tokens = 0", "limits.queue_tokens: expected at least 1"),
        ("limits.message = \"0B\"", "limits.message: expected more than 0B"),
        ("limits.timeout = \"0s\"", "limits.timeout: expected more than 0s"),
        ("limits.tokenizer_threads = 2000", "limits.tokenizer_threads: expected at most 1024"),
        ("routing.attempts = 0", "routing.attempts: expected at least 1"),
    ] {
        let settings =
            if settings.starts_with("models") { settings.to_owned() } else { format!("{model}\n{settings}") };
        let refused = load::<GatewaySettings>(&settings).unwrap().check().unwrap_err();
        assert_eq!(refused.to_string(), expected);
    }

    let error = load::<GatewaySettings>("limits.stream_items = 0").unwrap_err();
    assert!(error.contains("limits.stream_items"), "{error}");
    let error = load::<GatewaySettings>("[shards.server]\ncertificate = \"a\"\nkey = \"b\"").unwrap_err();
    assert!(error.contains("shards") && error.contains("server"), "{error}");
}

/// Checks that the shown settings are the defaults, and that each commented-out example is valid.
fn check_shown_settings<T: Settings + std::fmt::Debug + PartialEq>() {
    let text = format_settings(&T::example()).unwrap();
    assert_eq!(load::<T>(&text).unwrap(), T::example(), "{text}");

    let is_setting = |line: &str| line.starts_with('#') && !line.starts_with("# ") && line != "#";
    let uncommented: Vec<_> = text.lines().map(|line| if is_setting(line) { &line[1..] } else { line }).collect();
    let uncommented = load::<T>(&uncommented.join("\n")).unwrap_or_else(|error| panic!("{error}\n{text}"));
    assert_ne!(uncommented, T::example());
    uncommented.check().unwrap();

    // Every setting is shown with a value.
    let values = serde_json::to_value(&uncommented).unwrap();
    check_complete("", show::schema_of::<T>().as_value(), &values);
}

/// Checks that each setting of a schema has a value and a description.
fn check_complete(path: &str, schema: &Value, values: &Value) {
    if let Some(values) = values.as_array() {
        return values.iter().for_each(|values| check_complete(path, &schema["items"], values));
    }
    for (key, property) in schema["properties"].as_object().into_iter().flatten() {
        let path = format!("{path}.{key}");
        assert!(!values[key].is_null(), "{path} is not shown");
        assert!(property["description"].as_str().is_some_and(|text| text.len() > 10), "{path} is not explained");
        check_complete(&path, property, &values[key]);
    }
}

#[test]
fn every_setting_is_shown_and_what_is_shown_is_accepted() {
    check_shown_settings::<GatewaySettings>();
    check_shown_settings::<ShardSettings>();

    let text = format_settings(&ShardSettings::example()).unwrap();
    let replica = "\n# Name of the replica, unique in the cluster; by default replica-0.\nreplica = \"replica-0\"\n";
    assert!(text.contains(replica), "{text}");
    assert!(text.contains("\n#advertise = \"10.0.0.5:7610\"\n"), "{text}");
}

#[test]
fn flags_go_over_the_file() {
    #[derive(Debug, clap::Parser)]
    struct Command {
        #[command(flatten)]
        settings: Flags<ShardSettings>,
    }

    let mut file = tempfile::NamedTempFile::new().unwrap();
    file.write_all(b"model = \"m\"\nreplica = \"a\"\nthreads = 2\n[registry]\nlease = \"9s\"\n").unwrap();
    let parse = |flags: &[&str]| Command::try_parse_from([&["assay"], flags].concat()).map(|command| command.settings);

    let flags = parse(&["--replica", "b", "--etcd", "http://a:1,http://b:2", "--ranks", "0..1"]).unwrap();
    let settings = flags.apply_to(Some(file.path())).unwrap();

    let registry = RegistrySettings {
        endpoints: vec!["http://a:1".to_owned(), "http://b:2".to_owned()],
        lease: Duration::from_secs(9),
        ..RegistrySettings::default()
    };
    let expected = ShardSettings {
        model: ModelSettings::new("m"),
        replica: "b".to_owned(),
        ranks: Some("0..1".parse().unwrap()),
        threads: NonZeroUsize::new(2),
        registry,
        ..ShardSettings::default()
    };
    assert_eq!(settings, expected);

    assert_eq!(parse(&[]).unwrap().apply_to(None).unwrap(), ShardSettings::default());
    assert!(parse(&["--threads", "9999"]).unwrap_err().to_string().contains("1024"));
}

#[test]
fn the_prefix_cache_is_set_in_the_file_or_by_flags() {
    #[derive(clap::Parser)]
    struct Command {
        #[command(flatten)]
        settings: Flags<ShardSettings>,
    }

    let mut file = tempfile::NamedTempFile::new().unwrap();
    file.write_all(b"prefix_cache = 0\nshare_prefixes = true\n").unwrap();
    let cache = |file, flags: &[&str]| {
        let settings = Command::parse_from([&["assay"], flags].concat()).settings.apply_to(file).unwrap();
        (settings.prefix_cache, settings.share_prefixes)
    };

    let size = |text: &str| text.parse().unwrap();
    assert_eq!(cache(None, &[]), (size("auto"), false));
    assert_eq!(cache(None, &["--share-prefixes", "--prefix-cache", "2GiB"]), (size("2GiB"), true));
    assert_eq!(cache(Some(file.path()), &[]), (size("0"), true));
    assert_eq!(cache(Some(file.path()), &["--share-prefixes=false", "--prefix-cache", "auto"]), (size("auto"), false));

    assert_eq!(load::<ShardSettings>("prefix_cache = \"2GiB\"").unwrap().prefix_cache, size("2GiB"));
    assert!(load::<ShardSettings>("prefix_cache = 4").is_err());
}

#[test]
fn a_user_of_etcd_has_a_password() {
    let registry: RegistrySettings = load("user = \"assay\"").unwrap();
    assert_eq!(registry.options().unwrap_err().to_string(), "registry: user and password_file must be set together");

    let mut password = tempfile::NamedTempFile::new().unwrap();
    password.write_all(b"secret\n").unwrap();
    let registry = RegistrySettings { password_file: Some(password.path().to_owned()), ..registry };
    assert_eq!(registry.options().unwrap().credentials.unwrap().password, "secret");
}

#[test]
fn unprotected_etcd_and_shard_ports_are_reported() {
    let registry = |text: &str| load::<RegistrySettings>(text).unwrap().exposure();
    let etcd = "etcd at http://10.0.0.1:2379 lacks TLS or authentication";
    assert!(registry("endpoints = [\"http://10.0.0.1:2379\"]\nuser = \"assay\"").unwrap().starts_with(etcd));
    assert!(registry("endpoints = [\"https://etcd-0:2379\"]").unwrap().starts_with("etcd at https://etcd-0:2379"));

    for protected in [
        "",
        "endpoints = [\"http://localhost:2379\", \"http://[::1]:2379\"]",
        "endpoints = [\"https://etcd-0:2379\"]\nuser = \"assay\"",
        "endpoints = [\"https://etcd-0:2379\"]\ntls = { ca = \"ca\", certificate = \"c\", key = \"k\" }",
    ] {
        assert_eq!(registry(protected), None, "{protected}");
    }

    let shard = |text: &str| load::<ShardSettings>(text).unwrap().exposure();
    assert!(shard("listen = \"10.0.0.5:7610\"").unwrap().contains("client_ca"));
    let tls = "listen = \"0.0.0.0:7610\"\n[tls.server]\ncertificate = \"c\"\nkey = \"k\"";
    assert!(shard(tls).unwrap().contains("0.0.0.0:7610"));
    assert_eq!(shard(&format!("{tls}\nclient_ca = \"ca\"")), None);
    assert_eq!(shard(""), None);
}

/// Parses a settings file for each service.
fn parse_and_check(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    let path = std::path::Path::new("FILE");
    if let Ok(settings) = runtime::config::parse::<GatewaySettings>(path, &text) {
        let _ = settings.check();
    }
    if let Ok(settings) = runtime::config::parse::<ShardSettings>(path, &text) {
        let _ = settings.check();
    }
}

#[test]
fn fuzz_settings() {
    let defaults =
        [format_settings(&GatewaySettings::default()).unwrap(), format_settings(&ShardSettings::default()).unwrap()];
    // The corpus includes the commented-out examples.
    let uncommented =
        defaults.clone().map(|text| text.lines().map(|line| format!("{}\n", line.trim_start_matches('#'))).collect());
    let corpus = defaults.into_iter().chain(uncommented).map(String::into_bytes).collect::<Vec<_>>();

    fuzz::run("settings", fuzz::Kind::Loader, &corpus, parse_and_check);
}
