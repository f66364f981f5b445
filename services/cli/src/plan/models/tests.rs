//! Tests that known models have as many parameters as their names say, and that others are read from their folder.

use super::*;

#[test]
fn known_models_have_the_parameter_count_in_their_name() {
    for known in KNOWN_MODELS {
        let (name, config) = find(&format!("Skywork/{}", known.name), Output::Score).unwrap();
        assert_eq!(name, known.name);

        let size = name.split('-').find_map(|part| part.strip_suffix('B')?.parse::<f64>().ok()).unwrap();
        let billions = config.parameters() as f64 / 1e9;
        // Names count differently: without embeddings, or rounded.
        assert!((0.9..1.25).contains(&(billions / size)), "{name}: {billions}");
    }
}

#[test]
fn a_folder_needs_its_config_alone() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("m");
    std::fs::create_dir(&path).unwrap();
    let config = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/golden/gemma2-v4/config.json");
    std::fs::copy(config, path.join("config.json")).unwrap();

    let (name, config) = find(&format!("{}/", path.display()), Output::Score).unwrap();
    assert_eq!((name.as_str(), config.backbone.name()), ("m", "Gemma2"));

    let unknown = find("nobody/nothing", Output::Score).unwrap_err().to_string();
    assert!(unknown.contains("nobody/nothing/config.json") && unknown.contains("Qwen3-8B"), "{unknown}");
}
