//! Shortcomings of hf-hub's downloads through Xet. The store is Xet's own, in a folder instead of behind a server.

use std::fs;

use tempfile::TempDir;
use xet::xet_session::{Sha256Policy, XetSessionBuilder};

use crate::fixture::{Fixture, MIB, WEIGHTS};

/// Publishes weights that Xet cannot compress. Returns the hub and the store.
async fn hub_with_xet() -> (Fixture, TempDir) {
    let mut hub = Fixture::new();
    fastrand::Rng::with_seed(1).fill(&mut hub.weights);
    hub.server.publish("owner/name", "main", &[(WEIGHTS, &hub.weights)]);

    let store = tempfile::tempdir().unwrap();
    let url = format!("local://{}", store.path().display());
    let session = XetSessionBuilder::new().build().unwrap();
    let upload = session.new_upload_commit().unwrap().with_endpoint(&url).build().await.unwrap();
    upload.upload_bytes(hub.weights.clone(), Sha256Policy::Compute, None).await.unwrap();
    let file = upload.commit().await.unwrap().uploads.into_values().next().unwrap();

    hub.server.offer_xet(url, file.xet_info.hash);
    (hub, store)
}

/// Changes a byte in the first third of the weights.
fn damage(store: &TempDir) {
    let files = fs::read_dir(store.path().join("xet/xorbs/xorbs")).unwrap().map(Result::unwrap);
    let chunks = files.max_by_key(|file| file.metadata().unwrap().len()).unwrap().path();
    let mut bytes = fs::read(&chunks).unwrap();
    bytes[MIB / 2] ^= 1;

    // the file is read-only
    fs::remove_file(&chunks).unwrap();
    fs::write(chunks, bytes).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_corrupt_download_is_cached() {
    let (hub, store) = hub_with_xet().await;
    damage(&store);

    let path = hub.download(WEIGHTS).await.unwrap();
    assert!(fs::read(path).unwrap() != hub.weights);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_interrupted_download_is_not_resumed() {
    let (hub, store) = hub_with_xet().await;
    let blob = hub.download(WEIGHTS).await.unwrap().canonicalize().unwrap();
    assert!(fs::read(&blob).unwrap() == hub.weights && hub.transfers().is_empty());

    // The damage shows that the part on the disk is fetched again.
    fs::remove_file(&blob).unwrap();
    fs::write(blob.with_extension("incomplete"), &hub.weights[..2 * MIB]).unwrap();
    damage(&store);

    let path = hub.download(WEIGHTS).await.unwrap();
    assert!(fs::read(path).unwrap()[..MIB] != hub.weights[..MIB]);
}
