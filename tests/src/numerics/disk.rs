//! Tests models whose weights stay on disk: their bits, their limits, and files that change under them.

use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::Arc;

use model::{Compute, CpuOptions, Model, Residency, StepProgress};
use proto::shard::v1::attach_response::Message as FromReplica;
use serde_json::json;
use shard::Placement;
use tests::{GOLDEN, golden};

use crate::support::adapters::{adapter, open};
use crate::support::assay::{assay, golden_rows, jsonl, messages, score};
use crate::support::folder::{ModelFolder, WEIGHTS, question};
use crate::support::replica::{self, LocalReplica};
use crate::support::up::UpServer;
use crate::support::worker;

const ONE_LAYER_AT_A_TIME: Residency = Residency::Partial { layers: 0, reads_ahead: false };
const READING_AHEAD: Residency = Residency::Partial { layers: 1, reads_ahead: true };

fn load(folder: &Path, ranks: usize, residency: Residency) -> LocalReplica {
    let model = open(folder);
    let placement = Placement { residency, ..Placement::default() };
    replica::load_placed(model.main.config.clone(), model.weights(), 2, vec![Compute::default(); ranks], placement)
}

fn sequences() -> Vec<Arc<[u32]>> {
    vec![(10..80).collect(), (10..40).chain(200..220).collect(), [7].into()]
}

/// Checks that `assay score` has the same output and fingerprint with little memory. Returns its stats.
#[track_caller]
fn check_same_output(model: &Path, flags: &[&str], memory: &str, input: &str) -> serde_json::Value {
    let in_memory = score(model, flags, input);
    let from_disk = score(model, &[flags, &["--weights-memory", memory]].concat(), input);
    assert_eq!(from_disk.all_scores(), in_memory.all_scores());
    assert_eq!(from_disk.lines, in_memory.lines);
    assert_eq!(from_disk.stats["fingerprint"], in_memory.stats["fingerprint"]);

    let notices = |log: &str| log.matches("from disk; expect about").count();
    assert_eq!([notices(&in_memory.call.stderr), notices(&from_disk.call.stderr)], [0, 1], "{}", from_disk.call.stderr);
    from_disk.stats
}

#[test]
fn every_architecture_and_merged_adapter_has_the_bits_of_memory() {
    for folder in GOLDEN.map(golden).into_iter().chain(["gemma2-lora", "llama-rslora"].map(adapter)) {
        for (ranks, residency) in [(1, ONE_LAYER_AT_A_TIME), (2, READING_AHEAD)] {
            // one at a time, so that they share no matrices
            let bits = |residency| {
                let replica = load(&folder, ranks, residency);
                replica.partials(replica.submit(replica::step(&sequences()))).unwrap()
            };
            assert_eq!(bits(residency), bits(Residency::Whole), "{}, {ranks} ranks", folder.display());
        }
    }
}

#[test]
fn a_judge_has_the_same_output() {
    let row = jsonl([json!({"prompt": "Hi", "responses": ["Hello", "Go away"], "rubric": ["It is polite."]})]);
    check_same_output(&golden("language-model"), &["--judge", "default", "--tensor-parallel", "2"], "250kB", &row);
}

#[test]
fn a_rounded_judge_has_the_same_output_and_a_fingerprint_of_its_own() {
    let model = golden("language-model");
    let row = jsonl([json!({"prompt": "Hi", "responses": ["Hello"], "rubric": ["It is polite."]})]);
    let in_f32 = score(&model, &["--judge", "default"], &row).stats;
    for dtype in ["int16", "bf16", "int8"] {
        let stats = check_same_output(&model, &["--judge", "default", "--dtype", dtype], "250kB", &row);
        assert_ne!(stats["fingerprint"], in_f32["fingerprint"]);
    }
}

#[test]
fn a_conversation_continues_from_the_prefix_cache() {
    let row = jsonl([json!({"prompt": "one two three four ".repeat(30), "responses": ["five"]})]);
    let flags = ["--max-batch-tokens", "64", "--tensor-parallel", "4"];
    let stats = check_same_output(&golden("gemma2-v4"), &flags, "600kB", &row);
    assert!(stats["steps"].as_u64().unwrap() > 1, "{stats}");
}

#[test]
fn a_new_version_with_an_adapter_has_the_same_scores() {
    let scores = |memory| {
        let server = UpServer::start(&golden("qwen3"), &["--weights-memory", memory]);
        let run = |arguments: &[&str], input: &str| {
            let call = assay(&[arguments, &["--endpoint", &server.endpoint]].concat(), input.as_bytes());
            assert_eq!(call.status, Some(0), "{}", call.stderr);
            call.stdout
        };
        run(&["models", "load", "--promote", "--adapter", adapter("qwen3-lora").to_str().unwrap()], "");
        run(&["score"], &messages(&golden_rows("qwen3")[..3]))
    };
    assert_eq!(scores("1.5MB"), scores("all"));
}

#[test]
fn too_little_memory_is_refused_with_a_size_that_is_enough() {
    let refusal = score(&golden("qwen3"), &["--weights-memory", "1kB"], question()).call;
    assert_eq!(refusal.status, Some(2));
    let (_, rest) = refusal.stderr.split_once("need at least ").expect(&refusal.stderr);
    check_same_output(&golden("qwen3"), &[], rest.split_once(" of memory").unwrap().0, &question());
}

#[test]
fn a_file_that_changes_ends_the_replica_with_an_error() {
    fn writable(path: &Path) -> File {
        File::options().write(true).open(path).unwrap()
    }
    let changes: [fn(&Path); 4] = [
        |path| writable(path).write_all_at(&[0; 64], 1_000_000).unwrap(),
        |path| writable(path).set_len(100_000).unwrap(),
        |path| fs::remove_file(path).unwrap(),
        |path| fs::rename(path.with_file_name("tokenizer.json"), path).unwrap(),
    ];

    for change in changes {
        let folder = ModelFolder::copy_golden("qwen3");
        let replica = load(folder.path(), 1, READING_AHEAD);
        replica::scores(&replica, &sequences());

        change(&folder.path().join(WEIGHTS));
        assert!(replica.run(replica::step(&sequences())).is_err());
        let error = replica.ranks.check().unwrap_err().to_string();
        assert!(error.contains(WEIGHTS) && error.contains("restore the file"), "{error}");
    }
}

/// A write to a mapped page that is already dirty keeps the file's time of change.
#[test]
#[expect(unsafe_code, reason = "maps a file")]
fn a_write_through_a_memory_mapping_is_an_error() {
    for (tensor, ranks) in [("model.embed_tokens.weight", 1), ("model.layers.2.mlp.down_proj.weight", 2)] {
        let folder = ModelFolder::copy_golden("qwen3");
        let file = File::options().read(true).write(true).open(folder.path().join(WEIGHTS)).unwrap();
        // SAFETY: nothing else writes this copy
        let mut mapping = unsafe { memmap2::MmapMut::map_mut(&file) }.unwrap();
        let (header_bytes, header) = safetensors::SafeTensors::read_metadata(&mapping).unwrap();
        let position = size_of::<u64>() + header_bytes + header.info(tensor).unwrap().data_offsets.0;

        mapping[position] ^= 1;
        let replica = load(folder.path(), ranks, READING_AHEAD);
        replica::scores(&replica, &sequences());
        mapping[position] ^= 1;

        // the first step had no token 0
        assert!(replica.run(replica::step(&[[0, 7].into()])).is_err(), "{tensor}");
        let error = replica.ranks.check().unwrap_err().to_string();
        assert!(error.contains("has changed"), "{error}");
    }
}

#[test]
fn a_server_outlives_the_files_of_its_former_version() {
    let former = ModelFolder::copy_golden("qwen3");
    let server = UpServer::start(former.path(), &["--weights-memory", "1.5MB"]);
    let run =
        |arguments: &[&str]| assay(&[arguments, &["--endpoint", &server.endpoint]].concat(), question().as_bytes());
    let loaded = run(&["models", "load", "--promote", golden("qwen3").to_str().unwrap()]);
    assert_eq!(loaded.status, Some(0), "{}", loaded.stderr);

    run(&["models", "rollback"]);
    fs::remove_file(former.path().join(WEIGHTS)).unwrap();
    assert_ne!(run(&["score", "--timeout", "2s", "--retry-for", "1s"]).status, Some(0));

    assert_eq!(run(&["models", "promote", "2"]).status, Some(0));
    assert_eq!(run(&["score"]).status, Some(0));
}

#[test]
fn an_encoder_model_must_fit_whole() {
    let refusal = score(&golden("encoders/roberta"), &["--weights-memory", "1kB"], question()).call;
    assert!(refusal.stderr.contains("need at least"), "{}", refusal.stderr);
}

#[test]
fn a_damaged_layer_on_disk_is_refused_at_the_start() {
    const TENSOR: &str = "model.layers.2.mlp.up_proj.weight";
    let folder = ModelFolder::copy_golden("qwen3");
    let folder = folder.edit_tensors(WEIGHTS, |tensors| tensors.get_mut(TENSOR).unwrap().data[..4].fill(0xff));
    folder.check_refused(&["--weights-memory", "1.5MB"], &[TENSOR, "not finite"]);
}

#[test]
fn a_step_reports_progress_and_can_be_cancelled() {
    let files = open(&golden("qwen3"));
    let progress = Arc::new(StepProgress::default());
    let options = CpuOptions { residency: READING_AHEAD, progress: Arc::clone(&progress) };
    let solo = Arc::new(collective::Solo);
    let (model, _) =
        Model::load_with(&files.main.config, &files.weights(), solo, &Compute::default(), options).unwrap();

    let batch = replica::step(&sequences());
    let expected = model.forward(&batch).unwrap();
    assert!(progress.ticks() > files.main.config.layers.len() && progress.percent().is_none());

    progress.set_cancelled(true);
    assert!(matches!(model.forward(&batch), Err(model::Error::Cancelled)));
    progress.set_cancelled(false);
    assert_eq!(model.forward(&batch).unwrap(), expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_tells_gateways_of_its_long_steps() {
    for residency in [Residency::Whole, Residency::Partial { layers: 0, reads_ahead: true }] {
        let registry = discovery::Registry::memory();
        let mut options = worker::options(0..1, 1);
        options.ranks.placement.residency = residency;
        let _worker = worker::start(&registry, options).await;

        let leader = worker::wait_for_serving(&registry, 0).await;
        let hello = worker::gateway_hello(&leader, protocol::Versions::CURRENT, "t");
        let (_sender, mut answers) = worker::attach_with_hello(&leader, hello).await.unwrap();
        let Some(FromReplica::Welcome(welcome)) = answers.message().await.unwrap().unwrap().message else { panic!() };
        assert_eq!(welcome.has_long_steps, residency != Residency::Whole);
    }
}
