//! Compares the gradient of every trained tensor with finite differences in f64, for every architecture.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use architecture::{Config, Output, Rope, RopeScaling, YarnScaling};
use candle_core::{DType, Device, Tensor, Var};
use fit::PairObjective;
use serde_json::{Value, json};

use crate::memory::{RunSize, graph_values_per_row};
use crate::{
    AdamSettings, Decay, Method, Schedule, SpareMemory, StoredModel, TokenPair, Trainer, TrainerSettings, ops,
};

/// Returns random weights that depend on the name of the tensor.
fn random_weights(name: &str, shape: &[usize]) -> Result<Vec<f32>, String> {
    let seed = name.bytes().fold(7u64, |seed, byte| seed.wrapping_mul(31) + u64::from(byte));
    let mut rng = fastrand::Rng::with_seed(seed);
    let count = shape.iter().product();
    let number = |random: f32| match shape {
        [_] => 0.5 + random,
        [_, width, ..] => 4.0 * (random - 0.5) / (*width as f32).sqrt(),
        [] => random,
    };
    Ok((0..count).map(|_| number(rng.f32())).collect())
}

/// Returns a small config of each architecture. Each has a golden checkpoint.
fn configs() -> BTreeMap<&'static str, Config> {
    let golden = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../tests/golden");
    let mut configs = BTreeMap::new();
    for folder in fs::read_dir(golden).unwrap().map(|folder| folder.unwrap().path()) {
        let Ok(text) = fs::read_to_string(folder.join("config.json")) else { continue };
        let mut config: Value = serde_json::from_str(&text).unwrap();
        // the architecture of another checkpoint, with other names for its settings
        if config["model_type"] == "qwen3_5" {
            continue;
        }

        let sizes = json!({
            "hidden_size": 24, "intermediate_size": 20, "num_attention_heads": 4, "num_key_value_heads": 2,
            "head_dim": 6, "vocab_size": 50, "num_hidden_layers": 2,
        });
        let fields = config.as_object_mut().unwrap();
        fields.extend(sizes.as_object().unwrap().clone());

        // one layer has a window, and the other none
        fields.remove("layer_types");
        match fields["model_type"].as_str().unwrap() {
            "gemma3_text" => drop(fields.insert("sliding_window_pattern".to_owned(), json!(2))),
            "qwen2" => drop(fields.insert("max_window_layers".to_owned(), json!(1))),
            "qwen3_5_text" => fields.extend(delta_rule_sizes().as_object().unwrap().clone()),
            _ => {}
        }
        if !config["sliding_window"].is_null() {
            config["sliding_window"] = json!(5);
        }

        let config = Config::parse_for(Output::Features, &folder, &config.to_string()).unwrap();
        configs.insert(config.backbone.name(), config);
    }
    assert_eq!(configs.len(), architecture::ARCHITECTURES.len());
    configs
}

/// Returns settings for a layer with a gated delta rule, and one with attention that rotates a part of each head.
fn delta_rule_sizes() -> Value {
    json!({
        "full_attention_interval": 2, "head_dim": 8, "linear_num_key_heads": 2, "linear_num_value_heads": 4,
        "linear_key_head_dim": 6, "linear_value_head_dim": 5, "linear_conv_kernel_dim": 3,
    })
}

fn settings(method: Method, layers: usize) -> TrainerSettings {
    TrainerSettings {
        method,
        layers,
        objective: PairObjective { loss: "bradley-terry".parse().unwrap(), centring: 0.01 },
        adam: AdamSettings::default(),
        schedule: Schedule { peak: 1e-3, warmup: 0, steps: 10, decay: Decay::Linear },
        largest_gradient: 1.0,
        batch_tokens: 20,
        seed: 1,
    }
}

/// Returns two pairs. Their responses have 5 and 8 tokens, and `more`.
fn pairs(more: usize) -> Vec<TokenPair> {
    let tokens = |from: u32, count| (from..).map(|n| n * n * 7 % 50).take(count).collect::<Vec<_>>();
    let pair = |n: u32| {
        let prompt = tokens(n, 4);
        let conversation_with = |response: Vec<u32>| [prompt.clone(), response].concat();
        TokenPair {
            chosen: conversation_with(tokens(11 * n, 5 + more)),
            rejected: conversation_with(tokens(13 * n + 1, 8 + more)),
            margin: 0.1,
            number: n as usize,
        }
    };
    (1..3).map(pair).collect()
}

fn trainer(config: &Config, dtype: DType, settings: TrainerSettings, spare: SpareMemory) -> Trainer {
    let frequency = |rope: &Rope| {
        let pairs = 0..rope.width(config.head_dim) / 2;
        pairs.map(|n| rope.theta.powf(-2.0 * n as f64 / 6.0) as f32).collect()
    };
    let frequencies = config.ropes.iter().map(frequency).collect();
    let stored = StoredModel { read: &random_weights, frequencies };

    let trainer = Trainer::with_dtype(dtype, config, &stored, settings, spare).unwrap();
    trainer.set_head(&random_weights("score", &[1, config.hidden]).unwrap()).unwrap();

    // with B = 0, as it begins, the gradient of A is 0
    for tensor in trainer.model.trained.iter().filter(|tensor| tensor.name.contains("lora_B")) {
        tensor.set(random_weights(&tensor.name, tensor.variable.dims()).unwrap()).unwrap();
    }
    trainer
}

fn scalar(tensor: &Tensor) -> f64 {
    tensor.to_dtype(DType::F64).unwrap().sum_all().unwrap().to_scalar().unwrap()
}

/// Returns the relative difference between the gradient of a variable in a fixed direction, and the change of `loss`
/// when the variable moves in this direction by `step`.
fn gradient_error(variable: &Var, gradient: &Tensor, step: f64, loss: impl Fn() -> f64) -> f64 {
    let direction = (0..variable.elem_count()).map(|n| ((n * 7919 + 13) % 101) as f64 / 50.0 - 1.0).collect();
    let direction = Tensor::from_vec(direction, variable.shape(), &Device::Cpu).unwrap();
    let direction = direction.to_dtype(variable.dtype()).unwrap();

    let before = variable.copy().unwrap().detach();
    let moved = |by: f64| {
        variable.set(&(&before + (&direction * by).unwrap()).unwrap()).unwrap();
        loss()
    };
    let expected = (moved(step) - moved(-step)) / (2.0 * step);
    variable.set(&before).unwrap();

    let found = scalar(&(gradient * direction).unwrap());
    let size = scalar(&gradient.sqr().unwrap()).sqrt();
    // in a direction in which little changes, rounding would count too much
    (found - expected).abs() / expected.abs().max(0.1 * size).max(1e-6)
}

/// Checks the gradients of all trained tensors.
fn check_gradients(name: &str, config: &Config, settings: TrainerSettings, pairs: &[TokenPair]) {
    let trainer = trainer(config, DType::F64, settings.clone(), SpareMemory::default());
    let pairs: Vec<_> = pairs.iter().collect();
    let (_, gradients) = trainer.gradients(&pairs).unwrap();

    let loss = || {
        let rewards = trainer.rewards(&pairs).unwrap();
        let values =
            rewards.iter().zip(&pairs).map(|(rewards, pair)| settings.objective.value(*rewards, pair.margin).0);
        values.sum::<f64>() / pairs.len() as f64
    };

    for (tensor, gradient) in trainer.model.trained.iter().zip(&gradients) {
        let error = gradient_error(&tensor.variable, gradient, 2e-6, loss);
        assert!(error < 1e-6, "{name}: the gradient of {} is off by {error:.1e}", tensor.name);
    }
}

#[test]
fn gradients_agree_with_finite_differences() {
    for (index, (name, config)) in configs().into_iter().enumerate() {
        let low_rank = Method::LowRank { rank: 3, alpha: 6.0, modules: Vec::new() };
        // a quick run gives the architectures one method each, in turn
        let methods = [low_rank, Method::Full];
        for method in fuzz::by_depth(&methods[index % 2..][..1], &methods) {
            check_gradients(name, &config, settings(method.clone(), config.layers.len()), &pairs(0));
        }
    }
}

#[test]
fn gradients_include_the_attention_factor_of_yarn() {
    let mut config = configs().remove("Qwen3_5Text").unwrap();
    config.ropes[0].scaling = RopeScaling::Yarn(YarnScaling {
        factor: 4.0,
        original_max_position_embeddings: 8.0,
        beta_fast: 32.0,
        beta_slow: 1.0,
        truncate: true,
        attention_factor: 1.5,
    });
    check_gradients("YaRN", &config, settings(Method::Full, config.layers.len()), &pairs(0));
}

/// Returns the gradients of all trained tensors as one list.
fn all_gradients(config: &Config, dtype: DType, method: &Method, spare: SpareMemory) -> Vec<f64> {
    let trainer = trainer(config, dtype, settings(method.clone(), config.layers.len()), spare);
    let (_, gradients) = trainer.gradients(&pairs(70).iter().collect::<Vec<_>>()).unwrap();
    let values = |gradient: &Tensor| gradient.flatten_all().unwrap().to_dtype(DType::F64).unwrap().to_vec1::<f64>();
    gradients.iter().flat_map(|gradient| values(gradient).unwrap()).collect()
}

#[test]
fn gradients_in_f32_are_those_of_f64_and_have_the_same_bits_with_any_memory_and_threads() {
    let config = configs().remove("Gemma2").unwrap();
    let one_layer = 200 * graph_values_per_row(&config);

    for method in [Method::LowRank { rank: 3, alpha: 6.0, modules: Vec::new() }, Method::Full] {
        let exact = all_gradients(&config, DType::F64, &method, SpareMemory::default());
        let found = all_gradients(&config, DType::F32, &method, SpareMemory::default());
        let largest = exact.iter().fold(0.0, |largest, value| value.abs().max(largest));
        assert!(exact.iter().zip(&found).all(|(exact, found)| (exact - found).abs() < 1e-4 * largest), "{method:?}");

        for (threads, batches, graph_values) in [(1, 1, one_layer), (3, 3, usize::MAX), (3, 2, 0)] {
            let pool = rayon::ThreadPoolBuilder::new().num_threads(threads).build().unwrap();
            let spare = SpareMemory {
                keeps_transposed: true,
                graph_values,
                parallel_batches: Some(batches),
                ..SpareMemory::default()
            };
            assert!(pool.install(|| all_gradients(&config, DType::F32, &method, spare)) == found, "{method:?}");
        }
    }
}

#[test]
fn only_memory_that_a_run_does_not_need_keeps_graphs_and_a_second_copy() {
    let config = configs().remove("Gemma2").unwrap();
    let method = Method::LowRank { rank: 3, alpha: 6.0, modules: Vec::new() };
    let run = RunSize {
        config: &config,
        method: &method,
        merges_adapter: true,
        trained_layers: 2,
        batch_rows: 500,
        threads: 4,
    };

    let tight = SpareMemory::plan(&run, run.needed_bytes(), || None);
    assert_eq!((tight.keeps_transposed, tight.graph_values, tight.parallel_batches), (false, 0, Some(4)));
    let plenty = SpareMemory::plan(&run, 1 << 30, || None);
    assert!(plenty.keeps_transposed && (1 << 24..1 << 25).contains(&plenty.graph_values), "{plenty:?}");

    // a lone run must not reach its reserve, which would cost it all graphs
    for free_bytes in [2, 3, 5, 50].map(|factor| factor * run.needed_bytes()) {
        let graph_bytes = run.threads * SpareMemory::plan(&run, free_bytes, || None).graph_values * size_of::<f32>();
        assert!(run.needed_bytes() + graph_bytes <= free_bytes / 2, "{free_bytes}");
    }
}

#[test]
fn all_weights_are_trained_with_only_as_many_batches_at_a_time_as_fit() {
    let config = configs().remove("Gemma2").unwrap();
    let run = RunSize {
        config: &config,
        method: &Method::Full,
        merges_adapter: false,
        trained_layers: 2,
        batch_rows: 0,
        threads: 32,
    };

    let batches =
        |copies| SpareMemory::plan(&run, copies * config.parameters() * size_of::<f32>(), || None).parallel_batches;
    assert_eq!([0, 6, 20, 100].map(batches), [1, 1, 8, 32].map(Some));
}

#[test]
fn operations_without_a_gradient_would_be_noticed() {
    let values: Vec<f32> = (0..24).map(|n| (n * n % 17) as f32 / 17.0).collect();
    let x = Var::from_vec(values.clone(), (2, 3, 4), &Device::Cpu).unwrap();
    let factors = Tensor::from_vec(values.into_iter().rev().collect::<Vec<_>>(), (2, 3, 4), &Device::Cpu).unwrap();
    let weight = Tensor::new(&[1.0f32, 0.5, 2.0, 1.5], &Device::Cpu).unwrap();
    let half = Tensor::new(&[[0.1f32, 0.2], [0.3, 0.4], [0.5, 0.6]], &Device::Cpu).unwrap();

    let is_right = |operation: &dyn Fn(&Tensor) -> candle_core::Result<Tensor>| {
        let loss = || (operation(&x).unwrap() * &factors).unwrap().sum_all().unwrap();
        let store = loss().backward().unwrap();
        store.get(&x).is_some_and(|gradient| gradient_error(&x, gradient, 1e-2, || scalar(&loss())) < 1e-2)
    };

    assert!(is_right(&|x| ops::norm(x, &weight, 0.0, 1e-5)));
    assert!(!is_right(&|x| candle_nn::ops::rms_norm(x, &weight, 1e-5)));
    assert!(!is_right(&candle_nn::ops::softmax_last_dim));
    assert!(!is_right(&|x| candle_nn::rotary_emb::rope(&x.unsqueeze(0)?, &half, &half)?.squeeze(0)));
}

mod slow {
    use super::*;

    #[test]
    fn gradients_of_long_conversations_agree_too() {
        // longer than the blocks of attention and the segments of a delta rule
        for &name in fuzz::by_depth(&["Qwen3_5Text"][..], &["Gemma2", "Qwen3_5Text"]) {
            let mut config = configs().remove(name).unwrap();
            config.layers.iter_mut().filter_map(|layer| layer.window.as_mut()).for_each(|window| *window = 39);
            check_gradients(name, &config, settings(Method::Full, config.layers.len()), &pairs(130));
        }
    }

    #[cfg(target_os = "linux")]
    mod container {
        use super::*;

        /// The memory of an imitated container, in which this process is alone.
        const LIMIT_BYTES: usize = 300 << 20;

        fn status_bytes(field: &str) -> usize {
            let status = fs::read_to_string("/proc/self/status").unwrap();
            let line = status.lines().find_map(|line| line.strip_prefix(field)).unwrap();
            1024 * line.split_whitespace().next().unwrap().parse::<usize>().unwrap()
        }

        fn free_in_container() -> Option<usize> {
            Some(LIMIT_BYTES.saturating_sub(status_bytes("VmRSS:")))
        }

        #[test]
        fn runs_that_start_together_stay_within_the_free_memory() {
            let mut config = configs().remove("Gemma2").unwrap();
            config.intermediate = 1024;
            config.layers = vec![config.layers[0]; 48];
            let method = Method::LowRank { rank: 3, alpha: 6.0, modules: Vec::new() };
            let pair = pairs(100).remove(0);

            let trained_layers = config.layers.len();
            let batch_rows = pair.rows();
            let run = RunSize {
                config: &config,
                method: &method,
                merges_adapter: false,
                trained_layers,
                batch_rows,
                threads: 1,
            };
            let spare = SpareMemory::plan(&run, free_in_container().unwrap(), free_in_container);
            assert!(4 * run.needed_bytes() < LIMIT_BYTES / 2);

            let pool = rayon::ThreadPoolBuilder::new().num_threads(4).build().unwrap();
            let barrier = std::sync::Barrier::new(4);
            pool.broadcast(|_| {
                let trainer = trainer(&config, DType::F32, settings(method.clone(), trained_layers), spare);
                barrier.wait();
                trainer.gradients(&[&pair]).unwrap();
            });

            let peak_bytes = status_bytes("VmHWM:");
            assert!((LIMIT_BYTES / 2..LIMIT_BYTES).contains(&peak_bytes), "{} MiB", peak_bytes >> 20);
        }
    }
}
