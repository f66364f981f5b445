//! Tests that the hub's options follow the environment as in Python.

use super::*;

const HOME: &str = "/home/u";

fn options_with_args(arguments: HubArgs, variables: &[(&str, &str)]) -> HubOptions {
    let variable = |name: &str| variables.iter().find(|(key, _)| *key == name).map(|(_, value)| OsString::from(value));
    arguments.options_in(&Environment { variable: &variable, home: Some(HOME.into()) })
}

fn options(variables: &[(&str, &str)]) -> HubOptions {
    options_with_args(HubArgs::default(), variables)
}

#[track_caller]
fn check_cache(expected: &str, variables: &[(&str, &str)]) {
    assert_eq!(options(variables).cache_dir.unwrap(), Path::new(expected), "{variables:?}");
}

#[test]
fn the_cache_directory_is_resolved_as_in_huggingface_hub() {
    let default = "/home/u/.cache/huggingface/hub";
    check_cache(default, &[]);
    for name in ["HF_HOME", "HF_HUB_CACHE", "HUGGINGFACE_HUB_CACHE", "XDG_CACHE_HOME"] {
        check_cache(default, &[(name, "")]);
    }

    check_cache("/x/huggingface/hub", &[("XDG_CACHE_HOME", "/x")]);
    check_cache("/h/hub", &[("XDG_CACHE_HOME", "/x"), ("HF_HOME", "/h")]);
    check_cache("/old", &[("HF_HOME", "/h"), ("HUGGINGFACE_HUB_CACHE", "/old")]);
    check_cache("/new", &[("HUGGINGFACE_HUB_CACHE", "/old"), ("HF_HUB_CACHE", "/new")]);

    check_cache("/home/u/c", &[("HF_HUB_CACHE", "~/c")]);
    check_cache("~other/c", &[("HF_HUB_CACHE", "~other/c")]);
    let disk = ("DISK", "/d$DISK");
    check_cache("/d$DISK/a/d$DISK-b", &[disk, ("HF_HUB_CACHE", "$DISK/a${DISK}-b")]);
    check_cache("/d$DISK/hub", &[disk, ("HF_HOME", "${DISK}")]);
    check_cache("/a/$NONE/${NONE}/$", &[("HF_HUB_CACHE", "/a/$NONE/${NONE}/$")]);
}

#[test]
fn the_token_is_resolved_as_in_huggingface_hub() {
    let folder = tempfile::tempdir().unwrap();
    let home = folder.path().to_str().unwrap();
    let other = folder.path().join("other");
    std::fs::write(folder.path().join("token"), " hf_file\r\n").unwrap();
    std::fs::write(&other, "hf_other").unwrap();

    let home = ("HF_HOME", home);
    let token = |variables: &[(&str, &str)]| options(&[&[home], variables].concat()).token;
    let some = |token: &str| Some(token.to_owned());

    assert_eq!(options(&[home]).token_file, Some(folder.path().join("token")));
    assert_eq!(options(&[home, ("HF_TOKEN", "hf_x")]).token_file, None);
    assert_eq!(token(&[]), some("hf_file"));
    assert_eq!(token(&[("HF_HUB_CACHE", "/large/disk")]), some("hf_file"));
    assert_eq!(token(&[("HF_TOKEN", "")]), some("hf_file"));
    assert_eq!(token(&[("HF_TOKEN", " hf_x\n")]), some("hf_x"));
    assert_eq!(token(&[("HF_TOKEN", "\n"), ("HUGGING_FACE_HUB_TOKEN", "hf_old")]), some("hf_old"));
    assert_eq!(token(&[("HF_TOKEN", "hf_x"), ("HUGGING_FACE_HUB_TOKEN", "hf_old")]), some("hf_x"));
    assert_eq!(token(&[("HF_TOKEN_PATH", other.to_str().unwrap())]), some("hf_other"));
    assert_eq!(token(&[("HF_TOKEN_PATH", "/nowhere")]), None);

    let no_implicit_token = ("HF_HUB_DISABLE_IMPLICIT_TOKEN", "1");
    assert_eq!(token(&[no_implicit_token, ("HF_TOKEN", "hf_x")]), None);
    let args = HubArgs { hub_token: some("hf_flag\n"), ..HubArgs::default() };
    assert_eq!(options_with_args(args, &[no_implicit_token, ("HF_TOKEN", "hf_x")]).token, some("hf_flag"));
}

#[test]
fn offline_mode_and_endpoint_are_resolved_as_in_huggingface_hub() {
    let offline = |variables: &[(&str, &str)]| options(variables).offline;
    for yes in ["1", "on", "Yes", "TRUE"] {
        assert!(offline(&[("HF_HUB_OFFLINE", yes)]) && offline(&[("TRANSFORMERS_OFFLINE", yes)]), "{yes}");
    }
    for no in ["", "0", "off", "no", "false"] {
        assert!(!offline(&[("HF_HUB_OFFLINE", no)]), "{no}");
    }

    assert!(offline(&[("HF_HUB_OFFLINE", ""), ("TRANSFORMERS_OFFLINE", "1")]));
    assert!(!offline(&[("HF_HUB_OFFLINE", "0"), ("TRANSFORMERS_OFFLINE", "1")]));
    assert!(options_with_args(HubArgs { offline: true, ..HubArgs::default() }, &[("HF_HUB_OFFLINE", "0")]).offline);

    assert_eq!(options(&[("HF_ENDPOINT", "")]).endpoint, None);
    assert_eq!(options(&[("HF_ENDPOINT", "http://m")]).endpoint.as_deref(), Some("http://m"));
}

#[test]
fn timeouts_are_whole_seconds() {
    assert_eq!(parse_timeout(" 7 ").unwrap().0, Some(Duration::from_secs(7)));
    assert_eq!((parse_timeout("").unwrap().0, parse_timeout("0").unwrap().0), (None, None));
    assert!(parse_timeout("soon").is_err());
}
