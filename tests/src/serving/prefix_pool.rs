//! Tests the memory of the prefix cache as operators meet it: its size, the tenants that share it, changes of weights,
//! sleep, and workers with different pools. Every score is compared with one that was computed without a cache.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use discovery::Registry;
use model::{AdapterMode, Compute, WeightFiles};
use proto::shard::v1 as wire;
use protocol::Versions;
use serde_json::Value;
use shard::WorkerOptions;
use shard::pool::{FreeMemory, MemoryGauge, MemoryPlace, PoolLedger, PrefixCacheOptions, PrefixCacheSize};
use tests::golden;
use wire::attach_request::Message as ToReplica;
use wire::attach_response::Message as FromReplica;

use crate::support::adapters::adapter;
use crate::support::assay::{assay, score, wait_until};
use crate::support::folder::WEIGHTS;
use crate::support::prefix_pool::{
    EVICTIONS, MODEL, PAGE_BYTES, PAGES, REUSED, USED_PAGES, WAIT_TIMEOUT, dialogue, episodes, metric, models,
    served_scores,
};
use crate::support::replica;
use crate::support::up::UpServer;
use crate::support::worker::{self, LeaderRecord};

/// A checkpoint with gated delta rules.
const HYBRID: &str = "qwen3_5";

/// A memory whose free bytes the test sets.
struct FakeMemory(Arc<AtomicUsize>);

impl MemoryGauge for FakeMemory {
    fn measure(&self, _: MemoryPlace) -> Option<FreeMemory> {
        Some(FreeMemory { bytes: self.0.load(Ordering::SeqCst), is_in_use: false })
    }
}

/// Starts a server that computes every request, also one that it has answered before.
fn start(model: &str, flags: &[&str]) -> UpServer {
    let settings = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(settings.path(), "[limits]\nscore_cache = \"0B\"\n").unwrap();
    UpServer::start(&golden(model), &[&["--config", settings.path().to_str().unwrap()], flags].concat())
}

#[test]
fn tenants_reuse_only_their_own_prefixes_unless_they_share() {
    let conversations = [dialogue(0, 200), dialogue(0, 270)];
    let expected = replica::scores(&replica::load(MODEL, 1, 1), &conversations);

    for (flags, reused_by_other) in [(&[][..], 0), (&["--share-prefixes"], 192)] {
        let server = start(MODEL, flags);
        assert_eq!(served_scores(&server, "a", &conversations[..1]), expected[..1]);
        assert_eq!(served_scores(&server, "b", &conversations[1..]), expected[1..]);
        assert_eq!(metric(server.http(), REUSED), reused_by_other, "{flags:?}");

        assert_eq!(served_scores(&server, "a", &conversations[..1]), expected[..1]);
        assert_eq!(metric(server.http(), REUSED), reused_by_other + 192, "{flags:?}");
    }
}

#[test]
fn pages_and_states_never_outlive_their_weights() {
    let conversations = episodes(4, 5);
    let scores_of = |files| {
        let replica = replica::load_from(replica::config(HYBRID), files, 1, vec![Compute::default()]);
        replica::scores(&replica, &conversations)
    };
    let base = WeightFiles::from(vec![golden(HYBRID).join(WEIGHTS)]);
    let old = scores_of(base.clone());
    let new = scores_of(base.with_adapter(&adapter("qwen3_5-lora"), AdapterMode::Default));
    assert!(old.iter().zip(&new).all(|(old, new)| old != new));

    // room for half of the dialogues
    let bytes = model::PageBytes::new(&replica::config(HYBRID), 1, &model::Compute::default());
    let size = format!("{}B", bytes.total(model::PoolSize { pages: 10, states: 2 }));
    let server = start(HYBRID, &["--prefix-cache", &size, "--max-batch-tokens", "384"]);
    let assert_serves = |expected: &[f32]| {
        for _ in 0..2 {
            assert_eq!(served_scores(&server, "a", &conversations), expected);
        }
        assert!(metric(server.http(), EVICTIONS) > 0);

        // The hits of those calls depend on how their rows fall into steps. A turn that keeps returning must get one.
        let reused = metric(server.http(), REUSED);
        for _ in 0..4 {
            assert_eq!(served_scores(&server, "a", &conversations[..1]), expected[..1]);
        }
        assert!(metric(server.http(), REUSED) > reused);
    };

    assert_serves(&old);
    models(&server, &["load", "--adapter", adapter("qwen3_5-lora").to_str().unwrap(), "--promote"]);
    assert_serves(&new);
    models(&server, &["rollback"]);
    assert_serves(&old);

    models(&server, &["sleep"]);
    models(&server, &["wake"]);
    assert_eq!(metric(server.http(), USED_PAGES), 0);
    assert_serves(&old);
}

#[cfg(target_os = "linux")]
#[test]
fn a_pool_takes_memory_when_it_is_filled_and_sleep_frees_it() {
    let server = start(MODEL, &["--prefix-cache", "256MiB", "--max-batch-tokens", "256"]);
    assert_eq!(metric(server.http(), PAGES), 512);
    let empty = server.resident_memory();
    assert!(empty < 200 << 20, "{empty}");

    let conversations: Vec<_> = (0..40).map(|number| dialogue(number, 129)).collect();
    let scores = served_scores(&server, "a", &conversations);
    let filled_bytes = metric(server.http(), USED_PAGES) * PAGE_BYTES;
    let filled = server.resident_memory();
    assert!(filled_bytes == 40 << 20 && filled > empty + filled_bytes / 2, "{filled_bytes}: {empty} to {filled}");

    models(&server, &["sleep"]);
    wait_until("the pool is freed", WAIT_TIMEOUT, || server.resident_memory() < filled - filled_bytes * 3 / 4);
    models(&server, &["wake"]);
    assert_eq!(metric(server.http(), PAGES), 512);
    assert_eq!(served_scores(&server, "a", &conversations[..2]), scores[..2]);
}

#[cfg(target_os = "linux")]
#[test]
fn a_size_that_cannot_work_is_refused_with_the_numbers() {
    let model = golden(MODEL);
    let up = ["up", "--model", model.to_str().unwrap(), "--port", "0", "--replicas", "2", "--prefix-cache"];
    for (size, problem) in [
        ("500TB", "the prefix caches need 1000000.0 GB of memory beside 0.0 GB for the models, but "),
        ("1KiB", "a prefix cache of 1024 bytes holds nothing of gemma2-v4, which needs 524288 bytes or more"),
        ("4", "is not a size such as"),
    ] {
        let call = assay(&[&up[..], &[size]].concat(), b"");
        assert!(call.status == Some(2) && call.stderr.contains(problem), "{size}: {}", call.stderr);
    }

    let scored = score(&model, &["--prefix-cache", "500TB"], "");
    assert!(scored.call.stderr.contains("the prefix caches need 500000.0 GB"), "{}", scored.call.stderr);
}

#[test]
fn inspect_shows_the_pool_and_the_longest_conversation() {
    let model = golden("qwen3");
    let page = model::PageBytes::new(&replica::config("qwen3"), 1, &model::Compute::default()).page;
    let inspect =
        |flags: &[&str]| assay(&[&["inspect", "--model", model.to_str().unwrap()], flags].concat(), b"").stdout;

    for (size, tokens, longest) in
        [("auto", 65_536, 40_960), (&format!("{}B", 200 * page), 12_800, 12_800), ("0", 0, 8192)]
    {
        let shown: Value = serde_json::from_str(&inspect(&["--json", "--prefix-cache", size])).unwrap();
        assert_eq!(shown["prefix_cache_tokens"], tokens, "{size}");
        assert_eq!(shown["prefix_cache_bytes_of_rank"], tokens / 64 * page, "{size}");
        assert_eq!(shown["longest_conversation"], longest, "{size}");
    }

    let text = inspect(&[]);
    assert!(text.contains("prefix cache     65536 tokens in ") && text.contains("longest          40960 "), "{text}");
}

/// Returns the options of one of two ranks with steps of 128 tokens, and a pool of some pages.
fn rank_with_pool(rank: usize, pages: usize) -> WorkerOptions {
    let mut options = WorkerOptions { step_tokens: 128, ..worker::options(rank..rank + 1, 2) };
    options.ranks.computes[0].step_tokens = 128;
    options.prefix_cache.size = PrefixCacheSize::Bytes(pages * PAGE_BYTES / 2);
    options
}

/// Scores a conversation twice at a leader, and checks the bits. Returns the welcome.
async fn score_twice(leader: &LeaderRecord, tokens: usize) -> wire::ReplicaWelcome {
    let hello = worker::gateway_hello(leader, Versions::CURRENT, "t");
    let (sender, mut answers) = worker::attach_with_hello(leader, hello).await.unwrap();
    let Some(FromReplica::Welcome(welcome)) = answers.message().await.unwrap().unwrap().message else { panic!() };

    let conversation = dialogue(0, tokens);
    let expected = replica::scores(&replica::load(MODEL, 1, 1), std::slice::from_ref(&conversation));
    for attempt in 1..=2 {
        let ToReplica::Piece(piece) = worker::piece(0, &[&conversation]) else { unreachable!() };
        let piece = wire::Piece { attempt, tenant: Some("a".to_owned()), ..piece };
        worker::send_message(&sender, ToReplica::Piece(piece)).await;
        let sums = tokio::time::timeout(WAIT_TIMEOUT, worker::receive_sums(&mut answers, 1)).await.unwrap();
        assert_eq!(sums, expected);
    }
    welcome
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_uses_the_smallest_pool_of_its_workers() {
    for (leader_pages, follower_pages, max_tokens) in [(8, 5, 320), (4, 8, 256), (8, 0, 128), (0, 8, 128)] {
        let registry = Registry::memory();
        let _leader = worker::start(&registry, rank_with_pool(0, leader_pages)).await;
        let _follower = worker::start(&registry, rank_with_pool(1, follower_pages)).await;

        let welcome = score_twice(&worker::wait_for_serving(&registry, 0).await, max_tokens).await;
        assert_eq!(welcome.pool_tokens as usize, leader_pages.min(follower_pages) * 64);
        assert_eq!(welcome.max_tokens as usize, max_tokens);
        assert!(welcome.keys_per_token > 0 && !welcome.shares_pages, "{welcome:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_gives_its_pool_to_a_load_and_takes_it_again() {
    let free_bytes = Arc::new(AtomicUsize::new(1 << 30));
    let ledger = Arc::new(PoolLedger::new(FakeMemory(Arc::clone(&free_bytes))));
    let in_ledger = |options: WorkerOptions| WorkerOptions {
        prefix_cache: PrefixCacheOptions { ledger: Arc::clone(&ledger), ..options.prefix_cache.clone() },
        ..options
    };

    let registry = Registry::memory();
    let _leader = worker::start(&registry, rank_with_pool(0, 400)).await;
    let _follower = worker::start(&registry, in_ledger(rank_with_pool(1, 400))).await;
    let first = worker::wait_for_serving(&registry, 0).await;
    assert_eq!(score_twice(&first, 300).await.pool_tokens, 400 * 64);

    // The other model fits only without the pool. Its steps then need all that is left.
    free_bytes.store(20 << 20, Ordering::SeqCst);
    let mut other = in_ledger(WorkerOptions { replica: "b".to_owned(), ..worker::options(0..1, 1) });
    other.ranks.computes[0].step_tokens = 1 << 16;
    let other = worker::start(&registry, other).await;
    worker::wait_for_replica(&registry, "b", 0).await;
    let second = worker::wait_for_serving(&registry, first.epoch).await;
    assert_eq!(score_twice(&second, 128).await.pool_tokens, 0);

    free_bytes.store(1 << 30, Ordering::SeqCst);
    other.abort();
    let third = worker::wait_for_serving(&registry, second.epoch).await;
    assert_eq!(score_twice(&third, 300).await.pool_tokens, 400 * 64);
}
