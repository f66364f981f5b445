//! The scenarios of our hub tests that hf-hub passes.

use std::fs;

use futures_util::TryStreamExt as _;
use hf_hub::HFError;

use crate::fixture::{CONFIG, Fixture, MIB, TOKEN, WEIGHTS};
use crate::hub_server::HubFault;

#[tokio::test]
async fn a_revision_is_resolved_to_its_commit_and_files() {
    let hub = Fixture::new();
    hub.server.fault("/revision/main", HubFault::Status(503), 1);

    let info = hub.info().await.unwrap();
    let names: Vec<_> = info.siblings.unwrap().into_iter().map(|file| file.rfilename).collect();
    assert_eq!(info.sha, Some(hub.commit));
    assert_eq!(names, [CONFIG, WEIGHTS]);
}

#[tokio::test]
async fn the_cache_has_the_layout_of_python() {
    let hub = Fixture::new();
    let path = hub.download(WEIGHTS).await.unwrap();

    assert_eq!(path, hub.folder().join("snapshots").join(&hub.commit).join(WEIGHTS));
    assert!(fs::read_link(&path).unwrap().starts_with("../../blobs"));
    assert!(fs::read(&path).unwrap() == hub.weights);
    assert_eq!(fs::read_to_string(hub.folder().join("refs/main")).unwrap(), hub.commit);
}

#[tokio::test]
async fn a_cached_file_is_found_offline_and_while_the_hub_is_down() {
    let hub = Fixture::new();
    let path = hub.download(CONFIG).await.unwrap();
    let requests = hub.server.requests().len();

    let offline = hub.model().download_file().filename(CONFIG).local_files_only(true).send().await;
    assert_eq!(offline.unwrap(), path);
    assert_eq!(hub.server.requests().len(), requests);

    hub.server.fault(CONFIG, HubFault::Status(503), 9);
    assert_eq!(hub.download(CONFIG).await.unwrap(), path);
}

#[tokio::test]
async fn the_token_is_not_sent_to_storage() {
    let hub = Fixture::new();
    hub.server.require_token(TOKEN);
    hub.download(WEIGHTS).await.unwrap();
    assert_eq!(hub.transfers()[0].authorization, None);
}

#[tokio::test]
async fn a_renamed_repository_is_followed() {
    let hub = Fixture::new();
    hub.server.rename("before/name", "owner/name");
    let renamed = hub.client().build().unwrap().model("before", "name");
    renamed.download_file().filename(WEIGHTS).send().await.unwrap();
}

#[tokio::test]
async fn a_data_set_may_have_any_names() {
    let hub = Fixture::new();
    let name = "my data/50% #1?é.jsonl";
    hub.server.publish("datasets/o/d", "main", &[(name, b"one")]);

    let data_set = hub.client().build().unwrap().dataset("o", "d");
    let path = data_set.download_file().filename(name).send().await.unwrap();
    assert_eq!(fs::read(path).unwrap(), b"one");
}

#[tokio::test]
async fn a_range_of_a_file_is_streamed() {
    let hub = Fixture::new();
    let range = MIB as u64..hub.weights.len() as u64;

    let (_, stream) = hub.model().download_file_stream().filename(WEIGHTS).range(range).send().await.unwrap();
    let chunks: Vec<_> = stream.try_collect().await.unwrap();
    assert!(chunks.concat() == hub.weights[MIB..]);
}

#[tokio::test]
async fn a_refusal_has_the_error_code_of_the_hub() {
    let hub = Fixture::new();
    hub.server.fault("/revision/main", HubFault::Reply(403, "X-Error-Code: GatedRepo"), 1);

    let Err(HFError::Forbidden { context }) = hub.info().await else { panic!("not refused") };
    assert_eq!(context.error_code.as_deref(), Some("GatedRepo"));
}

#[tokio::test]
async fn the_blocking_client_can_be_called_inside_a_runtime() {
    let hub = Fixture::new();
    hub.client().build_sync().unwrap().model("owner", "name").info().send().unwrap();
}
