//! Tests the choice of the dialect by path, body and settings.

use super::*;

fn prefer(names: &[&str]) -> Dialects {
    let preferred = names.iter().map(|name| (*name).to_owned()).collect();
    Dialects { preferred, ..Dialects::default() }
}

fn means(preferred: &[&str], path: &str, body: &str) -> &'static str {
    select_dialect(&dialect_routes(&prefer(preferred)).remove(path).unwrap(), body.as_bytes()).0
}

#[test]
fn the_dialect_of_a_shared_path_is_chosen_by_the_body_then_the_settings() {
    assert_eq!(means(&[], "/classify", r#"{"input": "x"}"#), "vllm");
    assert_eq!(means(&["vllm"], "/classify", r#"{"text": "x"}"#), "sglang");
    assert_eq!(means(&["sglang"], "/classify", r#"{"messages": []}"#), "vllm");
    assert_eq!(means(&[], "/pooling", r#"{"input": ["x"]}"#), "vllm");
    assert_eq!(means(&["lmdeploy"], "/pooling", r#"{"input": ["x"]}"#), "lmdeploy");
    assert_eq!(means(&["lmdeploy"], "/pooling", r#"{"messages": []}"#), "vllm");
    assert_eq!(means(&[], "/rerank", r#"{"texts": []}"#), "tei");
    assert_eq!(means(&[], "/rerank", r#"{"texts": [], "documents": []}"#), "tei");
    assert_eq!(means(&["tei"], "/rerank", r#"{"documents": []}"#), "vllm");
    assert_eq!(means(&[], "/rerank", "what is no JSON"), "vllm");
}

#[test]
fn dialect_routes_have_no_duplicates_or_conflicting_methods() {
    for (path, dialect_routes) in dialect_routes(&prefer(&[])) {
        for (number, (name, route)) in dialect_routes.iter().enumerate() {
            assert_eq!(route.method, dialect_routes[0].1.method, "{path}");
            assert!(dialect_routes[..number].iter().all(|(other, _)| other != name), "{name} has {path} twice");
        }
    }
    // axum panics if a route exists twice
    let _: Router<Arc<HttpState>> = routes(&prefer(&[]));
}

#[test]
fn dialect_paths_are_described_and_dialect_settings_validated() {
    let lines = described(&prefer(&[]));
    let line = |name: &str| lines.iter().find(|line| line.starts_with(name)).unwrap();
    assert_eq!(line("openrlhf"), "openrlhf: /get_reward");
    assert!(line("sglang").contains("/classify (with text or input_ids)"), "{}", line("sglang"));
    assert!(check_dialects(&prefer(&["vllm"])).is_ok() && check_dialects(&prefer(&["nobody"])).is_err());
    let origins = |origin: &str| Dialects { origins: vec![origin.to_owned()], ..Dialects::default() };
    assert!(check_dialects(&origins("http://lab:80")).is_ok() && check_dialects(&origins("*")).is_err());
}
