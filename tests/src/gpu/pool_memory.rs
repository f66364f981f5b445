//! Tests the prefix cache in a GPU that has no room for it beside a second version of the weights.

use tests::golden;

use super::fake::Machine;
use crate::support::assay::{command, wait_until};
use crate::support::folder::ModelFolder;
use crate::support::prefix_pool::{MODEL, PAGES, WAIT_TIMEOUT, dialogue, metric, models, served_scores};

const SERVER_FLAGS: [&str; 8] =
    ["--device", "cuda", "--dtype", "f32", "--max-batch-tokens", "96", "--prefix-cache", "200MiB"];
/// Number of pages in 200 MiB.
const FULL_POOL: usize = 400;

#[test]
fn a_pool_makes_way_for_a_version_and_for_sleep_and_is_taken_again() {
    Machine::with_gpus(1).set("FAKE_CUDA_MEMORY", 520 << 20).serve(&golden(MODEL), &SERVER_FLAGS, |server| {
        let pages = || metric(server.http(), PAGES);
        assert_eq!(pages(), FULL_POOL);
        let conversation = [dialogue(0, 70)];
        let before = served_scores(server, "a", &conversation);

        // requests wait while the replica changes its epoch, and each tenant's is computed
        let copy_of_base = ModelFolder::copy_golden(MODEL);
        let folder = ModelFolder::adapter("gemma2-lora", copy_of_base.path());
        let load = ["models", "load", "--adapter", folder.path_str(), "--endpoint", &server.endpoint];
        let mut loading = command(&load).spawn().unwrap();
        for tenant in (0..200).take_while(|_| loading.try_wait().unwrap().is_none()) {
            assert_eq!(served_scores(server, &format!("t{tenant}"), &conversation), before);
        }
        let loaded = loading.wait_with_output().unwrap();
        assert!(loaded.status.success(), "{loaded:?}");
        assert!(pages() < FULL_POOL, "{}", pages());

        models(server, &["promote", "2"]);
        let after = served_scores(server, "a", &conversation);
        models(server, &["unload", "1"]);
        wait_until("the new version has the whole pool", WAIT_TIMEOUT, || pages() == FULL_POOL);

        // the GPU has no room for two pools
        models(server, &["sleep"]);
        models(server, &["wake"]);
        wait_until("the pool is back", WAIT_TIMEOUT, || pages() == FULL_POOL);
        assert!(after != before && served_scores(server, "b", &conversation) == after);
    });
}
