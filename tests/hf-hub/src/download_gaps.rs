//! Shortcomings of hf-hub's downloads into the cache.

use std::fs::{self, File};
use std::path::PathBuf;
use std::time::Duration;

use hf_hub::HFError;

use crate::fixture::{CONFIG, Fixture, MIB, STORED_WEIGHTS, WEIGHTS};
use crate::hub_server::HubFault;

/// Takes the lock of the weights as a process does that downloads them. Returns the path of their blob, and the lock.
async fn lock_missing_blob(hub: &Fixture) -> (PathBuf, File) {
    let blob = fs::canonicalize(hub.download(WEIGHTS).await.unwrap()).unwrap();
    fs::remove_file(&blob).unwrap();

    let locks = hub.cache.path().join(".locks/models--owner--name");
    let lock = File::open(locks.join(blob.file_name().unwrap()).with_extension("lock")).unwrap();
    lock.lock().unwrap();
    (blob, lock)
}

#[tokio::test]
async fn an_interrupted_download_is_neither_retried_nor_resumed() {
    let hub = Fixture::new();
    hub.server.fault(WEIGHTS, HubFault::Cut(MIB), 1);

    hub.download(WEIGHTS).await.unwrap_err();
    hub.download(WEIGHTS).await.unwrap();
    assert_eq!(hub.transfers()[1].range, None);
}

#[tokio::test]
async fn a_corrupt_download_is_cached() {
    let hub = Fixture::new();
    hub.server.fault(WEIGHTS, HubFault::Flip, 1);

    let path = hub.download(WEIGHTS).await.unwrap();
    assert!(fs::read(path).unwrap() != hub.weights);
}

#[tokio::test]
async fn an_error_response_of_the_storage_is_cached_as_the_file() {
    let hub = Fixture::new();
    hub.server.fault(STORED_WEIGHTS, HubFault::Status(403), 1);
    hub.download(WEIGHTS).await.unwrap();

    // The storage works again, but the empty body of its error stays.
    let path = hub.download(WEIGHTS).await.unwrap();
    assert_eq!(fs::read(path).unwrap(), b"");
}

#[tokio::test]
async fn the_request_for_metadata_ignores_the_timeout() {
    let hub = Fixture::new();
    hub.server.fault(CONFIG, HubFault::Hang, 1);
    let http_client = reqwest::Client::builder().timeout(Duration::from_millis(100)).build().unwrap();
    let model = hub.client().client(http_client).build().unwrap().model("owner", "name");

    let download = model.download_file().filename(CONFIG).send();
    assert!(tokio::time::timeout(Duration::from_secs(5), download).await.is_err());
}

/// The limit is 10 seconds, and the download of a shard by another process takes minutes.
#[tokio::test]
async fn the_wait_for_the_download_of_another_process_times_out() {
    let hub = Fixture::new();
    let (_blob, _lock) = lock_missing_blob(&hub).await;

    let download = hub.download(WEIGHTS).await;
    assert!(matches!(download, Err(HFError::CacheLockTimeout { .. })), "{download:?}");
}

#[tokio::test]
async fn a_file_is_downloaded_again_after_waiting_for_its_download() {
    let hub = Fixture::new();
    let (blob, lock) = lock_missing_blob(&hub).await;

    let model = hub.model();
    let download = model.download_file().filename(WEIGHTS).send();
    let mut download = std::pin::pin!(download);
    assert!(tokio::time::timeout(Duration::from_secs(3), &mut download).await.is_err());

    // The other process finishes.
    fs::write(&blob, &hub.weights).unwrap();
    drop(lock);
    download.await.unwrap();
    assert_eq!(hub.transfers().len(), 2);
}

#[tokio::test]
async fn the_cache_is_not_used_when_the_hub_refuses_or_limits_requests() {
    for status in [401, 429] {
        let hub = Fixture::new();
        hub.download(CONFIG).await.unwrap();
        hub.server.fault(CONFIG, HubFault::Status(status), 9);
        hub.download(CONFIG).await.unwrap_err();
    }
}

#[tokio::test]
async fn a_cache_whose_revisions_cannot_be_written_is_not_read() {
    let hub = Fixture::new();
    hub.download(CONFIG).await.unwrap();
    fs::remove_dir_all(hub.folder().join("refs")).unwrap();
    fs::write(hub.folder().join("refs"), "").unwrap();

    let download = hub.download(CONFIG).await;
    assert!(matches!(download, Err(HFError::Io(_))), "{download:?}");
}

#[tokio::test]
async fn an_incomplete_snapshot_is_found_offline() {
    let hub = Fixture::new();
    hub.download(CONFIG).await.unwrap();

    let snapshot = hub.model().snapshot_download().local_files_only(true).send().await.unwrap();
    assert!(!snapshot.join(WEIGHTS).exists());
}
