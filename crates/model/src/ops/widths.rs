//! Runs operations with vectors of any width, to test that it changes no bit. Widths that the processor does not have
//! are emulated with numbers one by one.

use std::cell::Cell;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use architecture::Config;
use collective::Solo;
use pulp::{Arch, Scalar128b, Scalar512b, WithSimd};
use rayon::ThreadPoolBuilder;

use super::dispatch_native;
use crate::{ADAPTER_ID_BASE, Compute, Model, Packer};

/// The vectors that operations of a thread use.
#[derive(Debug, Clone, Copy)]
enum Width {
    /// Those of the processor.
    Native,
    /// Eight numbers, on processors that also have sixteen.
    #[cfg(target_arch = "x86_64")]
    Avx2(pulp::x86::V3),
    /// Vectors with this number of lanes, computed one lane at a time.
    Emulated(usize),
}

thread_local! {
    static WIDTH: Cell<Width> = const { Cell::new(Width::Native) };
}

/// Runs `work` with the width of the current thread.
pub(super) fn dispatch<W: WithSimd>(work: W) -> W::Output {
    match WIDTH.get() {
        Width::Native => dispatch_native(work),
        #[cfg(target_arch = "x86_64")]
        Width::Avx2(simd) => Arch::V3(simd).dispatch(work),
        Width::Emulated(4) => work.with_simd(Scalar128b),
        Width::Emulated(_) => work.with_simd(Scalar512b),
    }
}

/// Checks that `work` has the same result at every width.
#[track_caller]
pub(crate) fn check_widths<T: PartialEq + Send>(name: &str, work: impl Fn() -> T + Sync) {
    let run_at = |width| {
        let pool = ThreadPoolBuilder::new().num_threads(2).start_handler(move |_| WIDTH.set(width)).build().unwrap();
        pool.install(&work)
    };

    let native = run_at(Width::Native);
    #[cfg(target_arch = "x86_64")]
    if let Some(simd) = pulp::x86::V3::try_new() {
        assert!(run_at(Width::Avx2(simd)) == native, "{name}: other bits with AVX2");
    }
    for lanes in [4, 16] {
        assert!(run_at(Width::Emulated(lanes)) == native, "{name}: other bits with vectors of {lanes} numbers");
    }
}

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
