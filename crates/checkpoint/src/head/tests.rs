//! Tests that a checkpoint with another head has the backbone's tensors, byte for byte, and one head.

use super::*;
use crate::{HubOptions, locate};

/// Returns a safetensors file with BF16 tensors of these names and lengths.
fn weights(tensors: &[(&str, usize)]) -> Vec<u8> {
    let (mut header, mut data) = (json!({METADATA: {"format": "pt"}}), Vec::new());
    for (name, count) in tensors {
        let start = data.len();
        data.extend((0..2 * count).map(|byte| (byte + name.len()) as u8));
        header[name] = json!({"dtype": "BF16", "shape": [count], "data_offsets": [start, data.len()]});
    }
    header_bytes(&header).into_iter().chain(data).collect()
}

/// Returns the tensors of a file by name.
fn tensors(path: &Path) -> Vec<(String, Vec<u8>)> {
    let file = Weights::open(path).unwrap();
    let header = file.header().unwrap();
    let entries: Map<String, Value> = serde_json::from_slice(&header[8..]).unwrap();
    let tensors = entries.into_iter().filter(|(name, _)| name != METADATA).map(|(name, entry)| {
        let [start, end] = serde_json::from_value::<[u64; 2]>(entry["data_offsets"].clone()).unwrap();
        (name, file.read(header.len() as u64 + start, end - start).unwrap())
    });
    tensors.collect()
}

#[test]
fn replacing_the_head_keeps_the_rest_of_the_checkpoint() {
    let (from, to) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let write = |name: &str, content: &[u8]| fs::write(from.path().join(name), content).unwrap();
    write("config.json", br#"{"architectures": ["LlamaForCausalLM"], "id2label": {"0": "a"}, "hidden_size": 2}"#);
    write("tokenizer.json", b"{}");
    write("chat_template.jinja", b"x");
    write("one.safetensors", &weights(&[("a", 5), ("lm_head.weight", 9), ("b", 3)]));
    write("two.safetensors", &weights(&[("c", 7)]));
    let map = json!({"a": "one.safetensors", "lm_head.weight": "one.safetensors", "b": "one.safetensors", "c": "two.safetensors"});
    write("model.safetensors.index.json", json!({"weight_map": map}).to_string().as_bytes());
    let checkpoint = locate(from.path().to_str().unwrap(), &HubOptions::default()).unwrap();
    let padding = Some(Padding { id: 7, new: Some("<pad>") });
    let settings = ClassifierSettings { class: "Headed", other_fields: &["id2label"], padding };
    let instead_of = ["lm_head.weight".to_owned()];
    let head = LinearHead { settings, tensor: "score.weight", weight: &[0.5, -1.0], instead_of: &instead_of };
    // files of another model in this folder would be read with the new one
    checkpoint.make_folder(to.path(), false).unwrap();
    fs::write(to.path().join("added_tokens.json"), b"{}").unwrap();
    fs::write(to.path().join("other.safetensors"), b"").unwrap();
    assert!(checkpoint.make_folder(to.path(), false).unwrap_err().to_string().contains("choose another"));
    // twice: linked files must not be overwritten
    for _ in 0..2 {
        checkpoint.with_head(&head, to.path()).unwrap();
    }
    let made = locate(to.path().to_str().unwrap(), &HubOptions::default()).unwrap();
    let all: Vec<_> = made.weights.iter().flat_map(|path| tensors(path)).collect();
    let names: Vec<&str> = all.iter().map(|(name, _)| name.as_str()).collect();
    assert_eq!(names, ["a", "b", "c", "score.weight"]);
    let one = tensors(&from.path().join("one.safetensors"));
    assert_eq!((&all[0], &all[1], one.len()), (&one[0], &one[2], 3));
    assert_eq!(all[3].1, [0.5f32.to_le_bytes(), (-1f32).to_le_bytes()].concat());
    let config: Value = serde_json::from_slice(&fs::read(made.config).unwrap()).unwrap();
    assert_eq!(config, json!({"architectures": ["Headed"], "hidden_size": 2, "num_labels": 1, "pad_token_id": 7}));
    let tokenizer_config: Value = serde_json::from_slice(&fs::read(made.tokenizer_config.unwrap()).unwrap()).unwrap();
    assert_eq!(tokenizer_config, json!({"pad_token": "<pad>"}));
    assert_eq!(fs::read(made.chat_template.unwrap()).unwrap(), b"x");
    assert_eq!((made.added_tokens, to.path().join("other.safetensors").exists()), (None, false));
    let own = checkpoint.with_head(&head, from.path()).unwrap_err().to_string();
    assert!(own.contains("this folder already contains a model"), "{own}");
}
