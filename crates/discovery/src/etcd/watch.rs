//! A watch in etcd that survives the failure of nodes.
//!
//! It lists the members once and then follows the changes from the next revision on. If the stream fails or is silent
//! for too long, it opens another one after the last revision that it has seen. It lists the members again only if etcd
//! has compacted the changes in between or has lost its data. Progress requests check that a silent stream is alive.

use std::sync::Arc;
use std::time::Duration;

use backon::{BackoffBuilder as _, ExponentialBackoff};
use etcd_client::{EventType, WatchOptions, WatchResponse, WatchResponseStream, WatchStream};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout_at};

use super::{EtcdStore, revision_of};
use crate::store::{StoreFailure, WAITS, next};
use crate::{Event, Prefix};

/// Maximum size of a message. etcd may pack up to a thousand missed transactions into one.
const MAX_MESSAGE: usize = 64 << 20;

/// The reason why a stream has ended.
enum StreamEnd {
    /// The stream failed. Another one can continue from the same revision.
    Lost(StoreFailure),
    /// The members must be listed again.
    Relist(&'static str),
    /// The receiver of the events was dropped.
    Closed,
}

struct Follower {
    cluster: Arc<EtcdStore>,
    prefix: Prefix,
    events: mpsc::Sender<Event>,
    /// The first revision that was not seen yet.
    next: u64,
    /// Delays since the first failure in a row.
    waits: Option<ExponentialBackoff>,
}

/// Watches until the receiver of the events is dropped.
pub(super) async fn run(cluster: Arc<EtcdStore>, prefix: Prefix, events: mpsc::Sender<Event>) {
    let closed = events.clone();
    let mut follower = Follower { cluster, prefix, events, next: 0, waits: None };
    tokio::select! {
        () = follower.run() => {}
        () = closed.closed() => {}
    }
}

// === impl Follower ===

impl Follower {
    async fn run(&mut self) {
        while self.list().await.is_ok() {
            loop {
                match self.follow().await {
                    StreamEnd::Lost(failure) => self.pause(&failure, "lost a watch, reopening it").await,
                    StreamEnd::Relist(reason) => {
                        tracing::info!(prefix = %self.prefix, reason, "listing members again");
                        break;
                    }
                    StreamEnd::Closed => return,
                }
            }
        }
    }

    /// Waits before the next attempt, longer each time. Only the first failure in a row is logged.
    async fn pause(&mut self, failure: &StoreFailure, what: &'static str) {
        if self.waits.is_none() {
            tracing::warn!(prefix = %self.prefix, %failure, "{what}");
        }
        sleep(next(self.waits.get_or_insert_with(|| WAITS.build()))).await;
    }

    /// Sends the current members. Returns an error if the receiver was dropped.
    async fn list(&mut self) -> Result<(), StreamEnd> {
        let listing = loop {
            match self.cluster.list(&self.prefix).await {
                Ok(listing) => break listing,
                Err(failure) => self.pause(&failure, "cannot list members, retrying").await,
            }
        };
        self.next = listing.revision + 1;
        self.waits = None;
        self.send(Event::Reset(listing.members)).await
    }

    async fn send(&self, event: Event) -> Result<(), StreamEnd> {
        self.events.send(event).await.map_err(|_| StreamEnd::Closed)
    }

    /// Opens a stream and follows it until it ends.
    async fn follow(&mut self) -> StreamEnd {
        let cluster = Arc::clone(&self.cluster);
        let node = match cluster.nodes.pick().await {
            Ok(node) => node,
            Err(failure) => return StreamEnd::Lost(failure),
        };
        let options = WatchOptions::new().with_prefix().with_start_revision(i64::try_from(self.next).unwrap_or(0));
        let mut client = node.client.watch_client().max_decoding_message_size(MAX_MESSAGE);
        let opened = client.watch(cluster.path(&self.prefix), Some(options));
        match cluster.nodes.await_response(node.index, opened).await {
            Ok(stream) => match self.read(stream).await {
                StreamEnd::Lost(failure) => StreamEnd::Lost(cluster.nodes.failed(node.index, failure)),
                end => end,
            },
            Err(failure) => StreamEnd::Lost(failure),
        }
    }

    async fn read(&mut self, stream: WatchStream) -> StreamEnd {
        let (mut requests, mut responses) = stream.split();
        let attempt = self.cluster.nodes.attempt();
        let mut heard = Instant::now();
        loop {
            let response = match receive(&mut responses, heard + attempt).await {
                Ok(None) => {
                    // The stream is silent: request a progress response, which has no events.
                    if requests.request_progress().await.is_err() {
                        return StreamEnd::Lost(silence(attempt));
                    }
                    receive(&mut responses, heard + 2 * attempt).await
                }
                response => response,
            };
            let response = match response {
                Ok(Some(response)) => response,
                Ok(None) => return StreamEnd::Lost(silence(2 * attempt)),
                Err(end) => return end,
            };
            if let Err(end) = self.apply(&response).await {
                return end;
            }
            heard = Instant::now(); // after `apply`, which may wait for a slow reader
        }
    }

    async fn apply(&mut self, response: &WatchResponse) -> Result<(), StreamEnd> {
        if response.compact_revision() > 0 {
            return Err(StreamEnd::Relist("the missed changes were compacted"));
        }
        if response.canceled() {
            return Err(StreamEnd::Lost(StoreFailure::Unavailable(format!("canceled: {}", response.cancel_reason()))));
        }
        if response.created() {
            if revision_of(response.header()) + 1 < self.next {
                self.catch_up().await?;
            }
            self.waits = None;
        }
        for event in response.events() {
            let Some(kv) = event.kv() else { continue };
            let event = match event.event_type() {
                EventType::Put => self.cluster.member(kv).map(Event::Add),
                EventType::Delete => self.cluster.key(kv).map(Event::Remove),
            };
            if let Some(event) = event {
                self.send(event).await?;
            }
        }
        if let Some(kv) = response.events().last().and_then(etcd_client::Event::kv) {
            self.next = kv.mod_revision().unsigned_abs() + 1;
        }
        Ok(())
    }

    /// Checks a node whose revision is lower than one that was already seen. Either the node is behind, or etcd has
    /// lost its data.
    async fn catch_up(&self) -> Result<(), StreamEnd> {
        if self.cluster.revision().await.map_err(StreamEnd::Lost)? + 1 < self.next {
            return Err(StreamEnd::Relist("etcd has lost its data"));
        }
        Ok(())
    }
}

/// Returns the next response; None if there is none until the given time.
async fn receive(responses: &mut WatchResponseStream, until: Instant) -> Result<Option<WatchResponse>, StreamEnd> {
    let lost = |reason: String| StreamEnd::Lost(StoreFailure::Unavailable(reason));
    match timeout_at(until, responses.message()).await {
        Ok(Ok(Some(response))) => Ok(Some(response)),
        Ok(Ok(None)) => Err(lost("the stream ended".to_owned())),
        Ok(Err(error)) => Err(lost(error.to_string())),
        Err(_) => Ok(None),
    }
}

fn silence(time: Duration) -> StoreFailure {
    StoreFailure::Unavailable(format!("a watch received nothing for {time:?}"))
}
