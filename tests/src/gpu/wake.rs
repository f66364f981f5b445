//! Tests what a sleep keeps, and that a wake gives the same bits or fails.

use tests::golden;

use super::fake::Machine;
use crate::support::assay::assay;
use crate::support::folder::{ModelFolder, WEIGHTS};
use crate::support::prefix_pool::{WAIT_TIMEOUT, dialogue, models, served_scores};
use crate::support::process::read_bytes;
use crate::support::replica;
use crate::support::up::UpServer;

const MODEL: &str = "gemma2-v5";
const FLAGS: [&str; 6] = ["--device", "cuda", "--max-batch-tokens", "96", "--prefix-cache", "0"];

/// Lets the server sleep and wake. Returns the bytes that it has read, in sizes of the weights.
fn cycle(server: &UpServer) -> f64 {
    let before = read_bytes(server.child.id());
    models(server, &["sleep"]);
    models(server, &["wake"]);
    (read_bytes(server.child.id()) - before) as f64 / golden(MODEL).join(WEIGHTS).metadata().unwrap().len() as f64
}

#[test]
fn a_wake_reads_the_weights_once_and_gives_the_same_bits() {
    let other_weights = ModelFolder::copy_golden(MODEL).flip_unsampled_bit();
    let conversation = [dialogue(0, 70)];

    Machine::with_gpus(1).serve(&golden(MODEL), &FLAGS, |server| {
        let check_cycles = |version: &str| {
            let before = served_scores(server, version, &conversation);
            for round in 0..2 {
                // a hash or the CPU's side of the check would read them again
                let passes = cycle(server);
                assert!((1.0..1.2).contains(&passes), "{version}: {passes}");
                // another tenant gets no cached score
                assert_eq!(served_scores(server, &format!("{version}-{round}"), &conversation), before);
            }
        };

        check_cycles("configured");
        models(server, &["load", other_weights.path_str(), "--promote"]);
        models(server, &["unload", "1"]);
        check_cycles("loaded");
    });
}

#[test]
fn a_wake_fails_if_the_canary_has_other_bits_than_before_the_sleep() {
    // Each load launches this kernel 16 times for the first layers, and twice for each layer in the probe.
    let launches_per_load = 16 + 2 * replica::config(MODEL).layers.len();
    let fault = format!("rope_bf16 {} 1 gpu0", launches_per_load + 16 + 1);

    // the process ends with its last replica, and leaves the faulty device as it is
    Machine::with_gpus(1).with_fault(&fault).allow_report("left: ").serve(&golden(MODEL), &FLAGS, |server| {
        models(server, &["sleep"]);
        assert_ne!(assay(&["models", "wake", "--endpoint", &server.endpoint], b"").status, Some(0));

        let mut log = std::iter::from_fn(|| server.log.recv_timeout(WAIT_TIMEOUT).ok());
        assert!(log.any(|line| line.contains("its canary has other bits than at the start")));
    });
}
