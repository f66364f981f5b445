//! Tests that the hub's options follow the environment as in Python.

use super::*;

const HOME: &str = "/home/u";

fn options_of(arguments: HubArgs, variables: &[(&str, &str)]) -> HubOptions {
    let variable = |name: &str| variables.iter().find(|(it, _)| *it == name).map(|(_, value)| OsString::from(value));
    arguments.options_in(&Environment { variable: &variable, home: Some(HOME.into()) })
}

fn options(variables: &[(&str, &str)]) -> HubOptions {
    options_of(HubArgs::default(), variables)
}

#[track_caller]
fn check_cache(expected: &str, variables: &[(&str, &str)]) {
    assert_eq!(options(variables).cache_dir.unwrap(), Path::new(expected), "{variables:?}");
}

#[test]
fn the_cache_directory_is_resolved_as_in_huggingface_hub() {
    let usual = "/home/u/.cache/huggingface/hub";
    check_cache(usual, &[]);
    for name in ["HF_HOME", "HF_HUB_CACHE", "HUGGINGFACE_HUB_CACHE", "XDG_CACHE_HOME"] {
        check_cache(usual, &[(name, "")]);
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
    let is = |token: &str| Some(token.to_owned());
    assert_eq!(token(&[]), is("hf_file"));
    assert_eq!(token(&[("HF_HUB_CACHE", "/large/disk")]), is("hf_file"));
    assert_eq!(token(&[("HF_TOKEN", "")]), is("hf_file"));
    assert_eq!(token(&[("HF_TOKEN", " hf_x\n")]), is("hf_x"));
    assert_eq!(token(&[("HF_TOKEN", "\n"), ("HUGGING_FACE_HUB_TOKEN", "hf_old")]), is("hf_old"));
    assert_eq!(token(&[("HF_TOKEN", "hf_x"), ("HUGGING_FACE_HUB_TOKEN", "hf_old")]), is("hf_x"));
    assert_eq!(token(&[("HF_TOKEN_PATH", other.to_str().unwrap())]), is("hf_other"));
    assert_eq!(token(&[("HF_TOKEN_PATH", "/nowhere")]), None);
    let silent = ("HF_HUB_DISABLE_IMPLICIT_TOKEN", "1");
    assert_eq!(token(&[silent, ("HF_TOKEN", "hf_x")]), None);
    let given = HubArgs { hub_token: is("hf_flag\n"), ..HubArgs::default() };
    assert_eq!(options_of(given, &[silent, ("HF_TOKEN", "hf_x")]).token, is("hf_flag"));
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
    assert!(options_of(HubArgs { offline: true, ..HubArgs::default() }, &[("HF_HUB_OFFLINE", "0")]).offline);
    assert_eq!(options(&[("HF_ENDPOINT", "")]).endpoint, None);
    assert_eq!(options(&[("HF_ENDPOINT", "http://m")]).endpoint.as_deref(), Some("http://m"));
}

#[test]
fn limits_are_whole_seconds() {
    assert_eq!(limit(" 7 ").unwrap().0, Some(Duration::from_secs(7)));
    assert_eq!((limit("").unwrap().0, limit("0").unwrap().0), (None, None));
    assert!(limit("soon").is_err());
}
