//! Shortcomings of every request through hf-hub, also of those that only list files or stream their content.

use std::time::{Duration, Instant};

use hf_hub::{HFClient, HFError};

use crate::fixture::{Fixture, WEIGHTS, run_with_environment};
use crate::hub_server::HubFault;

/// As in a container without the package ca-certificates. On macOS, the system's verifier is used.
#[test]
#[cfg(target_os = "linux")]
fn no_client_can_be_built_without_certificate_authorities() {
    run_with_environment(&[("SSL_CERT_FILE", "/dev/null")], || {
        // The hub has no TLS, and this client needs no authorities. hf-hub builds a second one that does.
        let http_client = reqwest::Client::builder().tls_certs_only([]).build().unwrap();
        let error = Fixture::new().client().client(http_client).build().unwrap_err();
        assert!(format!("{error:?}").contains("No CA certificates"), "{error:?}");
    });
}

#[tokio::test]
async fn retries_do_not_wait_as_long_as_the_hub_asks() {
    for header in ["RateLimit: \"api\";r=0;t=55", "Retry-After: 55"] {
        let hub = Fixture::new();
        hub.server.fault("/revision/main", HubFault::Reply(429, header), 1);

        let start = Instant::now();
        hub.info().await.unwrap();
        assert!(start.elapsed() < Duration::from_secs(30), "{header}");
    }
}

/// So a caller that retries by itself cannot wait long enough either.
#[tokio::test]
async fn errors_do_not_tell_how_long_the_hub_asks_to_wait() {
    for (status, header) in [(429, "RateLimit: \"api\";r=0;t=987654"), (503, "Retry-After: 987654")] {
        let hub = Fixture::new();
        hub.server.fault("/revision/main", HubFault::Reply(status, header), 9);

        let error = hub.info().await.unwrap_err();
        assert!(!format!("{error:?}").contains("987654"), "{error:?}");
    }
}

/// The hub's redirect has the hash and the commit. hf-hub follows it, and looks for them in the response of the storage.
#[tokio::test]
async fn the_hash_of_a_large_file_cannot_be_requested() {
    let hub = Fixture::new();
    let metadata = hub.model().get_file_metadata().filepath(WEIGHTS).send().await;
    assert!(matches!(metadata, Err(HFError::MalformedResponse { .. })), "{metadata:?}");
}

#[test]
fn a_client_without_a_token_takes_one_from_the_environment() {
    run_with_environment(&[("HF_TOKEN", "implicit")], || {
        let hub = Fixture::new();
        let client = HFClient::builder().endpoint(&hub.server.url).build_sync().unwrap();
        client.model("owner", "name").info().send().unwrap();
        assert_eq!(hub.server.requests()[0].authorization.as_deref(), Some("Bearer implicit"));
    });
}

/// Python has /home/u/h/hub.
#[test]
fn paths_in_variables_are_not_expanded() {
    run_with_environment(&[("HOME", "/home/u"), ("HF_HOME", "~/h")], || {
        assert_eq!(hf_hub::resolve_cache_dir().to_str(), Some("~/h/hub"));
    });
}

/// Python sends the token.
#[test]
fn a_switch_that_is_set_to_0_counts_as_on() {
    run_with_environment(&[("HF_TOKEN", "implicit"), ("HF_HUB_DISABLE_IMPLICIT_TOKEN", "0")], || {
        let hub = Fixture::new();
        let client = HFClient::builder().endpoint(&hub.server.url).build_sync().unwrap();
        client.model("owner", "name").info().send().unwrap();
        assert_eq!(hub.server.requests()[0].authorization, None);
    });
}
