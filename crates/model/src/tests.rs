//! Tests of whole models that choose the vectors of the kernels.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use architecture::Config;
use collective::Solo;
use ops::check_widths;

use crate::{ADAPTER_ID_BASE, Compute, Model, Packer};

/// Returns the safetensors files in a folder.
fn weight_files(folder: &Path) -> Vec<PathBuf> {
    let mut files: Vec<_> = std::fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()).collect();
    files.retain(|path| path.extension().is_some_and(|extension| extension == "safetensors"));
    files.sort();
    files
}

#[test]
fn scores_have_the_same_bits_at_every_width() {
    let golden = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/golden");
    let prompt: Vec<u32> = (0..70).map(|i| 10 + i * 7 % 50).collect();
    for (name, adapter) in [
        ("gemma2-v5", Some("gemma2-lora")),
        ("gemma3", None),
        ("internlm2", None),
        ("llama-sharded", Some("llama-rslora")),
        ("qwen2", None),
        ("qwen3", Some("qwen3-lora")),
    ] {
        let file = golden.join(name).join("config.json");
        let config = Config::parse(&file, &std::fs::read_to_string(&file).unwrap()).unwrap();
        let mut files = crate::WeightFiles::from(weight_files(&golden.join(name)));
        if let Some(name) = adapter {
            files = files.with_adapter(&golden.join("adapters").join(name), crate::AdapterMode::Named(name.to_owned()));
        }

        let mut packer = Packer::default();
        for response in 0..3 {
            packer.push(prompt.iter().copied().chain([60 + response; 5]).collect::<Arc<[u32]>>());
        }
        if adapter.is_some() {
            packer.push([ADAPTER_ID_BASE + 1].into_iter().chain(prompt.iter().copied()).collect::<Arc<[u32]>>());
        }
        let batch = packer.pack();

        check_widths(name, || {
            let compute = Compute { step_tokens: 1000, ..Compute::default() };
            let (model, _) = Model::load(&config, &files, Arc::new(Solo), &compute).unwrap();
            let (scores, checksums) = model.forward(&batch).unwrap().into_parts();
            (scores.into_iter().map(f32::to_bits).collect::<Vec<_>>(), checksums)
        });
    }
}
