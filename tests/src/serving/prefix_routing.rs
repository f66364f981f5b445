//! Tests that the announcements of real leaders bring the next turn of a dialogue to the replica with its prefix.

use serde_json::json;
use tests::golden;

use crate::support::http::post;
use crate::support::long_conversations::{row, start_without_overdue_work};

#[test]
fn the_next_turn_goes_to_the_replica_with_its_prefix() {
    let server = start_without_overdue_work(&golden("qwen3"), &["--replicas", "4"]);
    let reused_tokens = |dialogue, tokens| {
        let (_, response) = post(&server.endpoint, "/assay/v1/score", &json!({ "items": [row(dialogue, tokens)] }));
        response["items"][0]["results"][0]["reused_tokens"].as_u64().unwrap_or_default()
    };

    // A turn waits for the holder as long as its prefix takes to compute. A long one outlasts the delay of a thread.
    let is_hit = |dialogue: &usize| reused_tokens(*dialogue, 1000) == 0 && reused_tokens(*dialogue, 1020) == 960;
    let hits = (0..20).filter(is_hit).count();

    // Chance gives 5. On a busy machine, a holder may answer later than its prefix takes to compute.
    assert!(hits >= 14, "{hits} of 20 turns reused their prefix");
}
