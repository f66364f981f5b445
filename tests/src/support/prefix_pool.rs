//! Dialogues that fill a prefix cache, and the metrics of that cache.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use serde_json::json;

use crate::support::assay::{assay, jsonl, score};
use crate::support::up::{UpServer, get};

/// A checkpoint with attention only, and the size of its pages in f32.
pub(crate) const MODEL: &str = "gemma2-v4";
pub(crate) const PAGE_BYTES: usize = 512 << 10;
/// Number of tokens in a turn of a dialogue.
const TURN_TOKENS: usize = 70;
pub(crate) const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) const REUSED: &str = "assay_shard_tokens_reused_total";
pub(crate) const PAGES: &str = "assay_shard_cache_pages";
pub(crate) const USED_PAGES: &str = "assay_shard_cache_used_pages";
pub(crate) const EVICTIONS: &str = "assay_shard_cache_evictions_total";

/// Returns the first tokens of the dialogue with this number.
pub(crate) fn dialogue(number: usize, tokens: usize) -> Arc<[u32]> {
    (0..tokens).map(|position| (10 + (position * position + 31 * number) % 487) as u32).collect()
}

/// Returns some dialogues after each of their turns, one dialogue after another.
pub(crate) fn episodes(dialogues: usize, turns: usize) -> Vec<Arc<[u32]>> {
    (0..dialogues).flat_map(|number| (1..=turns).map(move |turn| dialogue(number, turn * TURN_TOKENS))).collect()
}

/// Returns the sum of a metric over all replicas, from an admin port.
pub(crate) fn metric(http: &str, name: &str) -> usize {
    let (_, metrics) = get(http, "/metrics", "assay");
    let values = metrics.lines().filter_map(|line| line.strip_prefix(name)?.strip_prefix('{')?.rsplit(' ').next());
    values.map(|value| value.parse::<f64>().unwrap() as usize).sum()
}

/// Runs `assay models` for a server, and checks that it succeeds.
pub(crate) fn models(server: &UpServer, arguments: &[&str]) {
    let call = assay(&[&["models"], arguments, &["--endpoint", &server.endpoint]].concat(), b"");
    assert_eq!(call.status, Some(0), "{arguments:?}: {}", call.stderr);
}

/// Scores conversations at a server, for a tenant.
pub(crate) fn served_scores(server: &UpServer, tenant: &str, conversations: &[Arc<[u32]>]) -> Vec<f32> {
    let input = jsonl(conversations.iter().map(|ids| json!({ "input_ids": ids[..] })));
    score(Path::new(""), &["--endpoint", &server.endpoint, "--tenant", tenant], input).all_scores()
}
