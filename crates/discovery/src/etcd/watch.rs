//! A watch in etcd that survives the failure of nodes.
//!
//! It lists the members once and then follows the changes from the next revision on. If the stream fails or is silent
//! for too long, it opens another one at the last revision that it has seen. It lists the members again only if etcd
//! has compacted the changes in between or has lost its data. Progress requests check that a silent stream is alive.
//!
//! To find a loss, it lists the members at the last revision that it has seen, and compares them with its own. The
//! current revision does not tell, because new writes may have reached the old number.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use etcd_client::{EventType, WatchOptions, WatchResponse, WatchResponseStream, WatchStream};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout_at};

use super::EtcdStore;
use super::errors::is_compacted;
use crate::member::by_key;
use crate::retry::Outage;
use crate::store::{StoreFailure, WatchUpdate};
use crate::{Event, Key, Member, Prefix};

/// Maximum size of a message. etcd may pack up to a thousand missed transactions into one.
const MAX_MESSAGE_BYTES: usize = 64 << 20;

/// The reason why a stream has ended.
enum StreamEnd {
    /// The stream failed. Another one can continue from the same revision.
    Lost(StoreFailure),
    /// The missed changes were compacted, so the members must be listed again.
    Compacted,
    /// The history of etcd is not the one that was seen.
    DataLost,
    /// The receiver of the events was dropped.
    Closed,
}

/// The state of a watch, which outlives each of its streams.
struct Follower {
    store: Arc<EtcdStore>,
    prefix: Prefix,
    events: mpsc::Sender<WatchUpdate>,
    /// The first revision that was not seen yet.
    next_revision: u64,
    /// The members before that revision.
    members: BTreeMap<Key, Member>,
    /// Set while attempts fail.
    outage: Option<Outage>,
}

/// Watches until the receiver of the events is dropped.
pub(super) async fn run(store: Arc<EtcdStore>, prefix: Prefix, events: mpsc::Sender<WatchUpdate>) {
    let mut follower =
        Follower { store, prefix, events: events.clone(), next_revision: 0, members: BTreeMap::new(), outage: None };
    tokio::select! {
        () = follower.run() => {}
        () = events.closed() => {}
    }
}

// === impl Follower ===

impl Follower {
    async fn run(&mut self) {
        let mut is_data_lost = false;
        while self.send_members(is_data_lost).await.is_ok() {
            is_data_lost = loop {
                match self.follow().await {
                    StreamEnd::Lost(failure) => {
                        if self.outage.is_none() && self.send(WatchUpdate::Interrupted).await.is_err() {
                            return;
                        }
                        self.back_off(&failure, "lost a watch").await;
                    }
                    StreamEnd::Compacted => break false,
                    StreamEnd::DataLost => break true,
                    StreamEnd::Closed => return,
                }
            };
            tracing::info!(prefix = %self.prefix, is_data_lost, "listing members again");
        }
    }

    /// Waits before the next attempt, longer each time.
    async fn back_off(&mut self, failure: &StoreFailure, problem: &str) {
        let message = format!("{problem} of {}, retrying", self.prefix);
        let outage = self.outage.get_or_insert_with(|| Outage::begin(&message, failure));
        sleep(outage.next_delay(&message, failure)).await;
    }

    /// Sends the current members. Returns an error if the receiver was dropped.
    async fn send_members(&mut self, is_data_lost: bool) -> Result<(), StreamEnd> {
        let listing = loop {
            match self.store.list(&self.prefix, None).await {
                Ok(listing) => break listing,
                Err(failure) => self.back_off(&failure, "cannot list members").await,
            }
        };

        // Without the history, a loss still shows in an entry that is too old to have been missed.
        let has_outdated_member = listing
            .members
            .iter()
            .any(|member| member.revision < self.next_revision && self.members.get(&member.key) != Some(member));

        self.members = by_key(&listing.members);
        self.next_revision = listing.revision + 1;
        self.outage = None;
        if is_data_lost || has_outdated_member {
            self.send(WatchUpdate::DataLost(listing.members)).await
        } else {
            self.send(WatchUpdate::Event(Event::Reset(listing.members))).await
        }
    }

    async fn send(&self, update: WatchUpdate) -> Result<(), StreamEnd> {
        self.events.send(update).await.map_err(|_| StreamEnd::Closed)
    }

    /// Opens a stream and follows it until it ends.
    async fn follow(&mut self) -> StreamEnd {
        let store = Arc::clone(&self.store);
        let node = match store.nodes.pick().await {
            Ok(node) => node,
            Err(failure) => return StreamEnd::Lost(failure),
        };

        // etcd ignores progress requests until it has the first revision of a stream, so that is one that was seen.
        let seen_revision = i64::try_from(self.next_revision - 1).unwrap_or(0);
        let options = WatchOptions::new().with_prefix().with_start_revision(seen_revision);
        let mut client = node.client.watch_client().max_decoding_message_size(MAX_MESSAGE_BYTES);
        let opening = client.watch(store.path(&self.prefix), Some(options));

        match store.nodes.await_response(node.index, opening).await {
            Ok(stream) => match self.read(stream).await {
                StreamEnd::Lost(failure) => StreamEnd::Lost(store.nodes.report_failure(node.index, failure)),
                end => end,
            },
            Err(failure) => StreamEnd::Lost(failure),
        }
    }

    /// Applies the responses of a stream until it ends, or is silent for two attempts' time.
    async fn read(&mut self, stream: WatchStream) -> StreamEnd {
        let (mut requests, mut responses) = stream.split();
        let attempt_timeout = self.store.nodes.attempt_timeout();
        let mut last_response = Instant::now();

        loop {
            let response = match receive(&mut responses, last_response + attempt_timeout).await {
                Ok(None) => {
                    // The stream is silent: request a progress response, which has no events.
                    if requests.request_progress().await.is_err() {
                        return StreamEnd::Lost(silence_failure(attempt_timeout));
                    }
                    receive(&mut responses, last_response + 2 * attempt_timeout).await
                }
                response => response,
            };

            let response = match response {
                Ok(Some(response)) => response,
                Ok(None) => return StreamEnd::Lost(silence_failure(2 * attempt_timeout)),
                Err(end) => return end,
            };

            if let Err(end) = self.apply(&response).await {
                return end;
            }
            last_response = Instant::now(); // after `apply`, which may wait for a slow reader
        }
    }

    /// Sends the events of a response, and records the revision to continue from.
    async fn apply(&mut self, response: &WatchResponse) -> Result<(), StreamEnd> {
        if response.compact_revision() > 0 {
            return Err(StreamEnd::Compacted);
        }
        if response.canceled() {
            return Err(StreamEnd::Lost(StoreFailure::Unavailable(format!("canceled: {}", response.cancel_reason()))));
        }

        if response.created() {
            if self.outage.is_some() {
                self.check_for_data_loss().await?;
            }
            self.outage = None;
        }

        for event in response.events() {
            let Some(kv) = event.kv() else { continue };
            if kv.mod_revision().unsigned_abs() < self.next_revision {
                continue;
            }

            let event = match event.event_type() {
                EventType::Put => self.store.decode_member(kv).map(Event::Add),
                EventType::Delete => self.store.decode_key(kv).map(Event::Remove),
            };
            if let Some(event) = event {
                event.apply_to(&mut self.members);
                self.send(WatchUpdate::Event(event)).await?;
            } else if let Some(key) = self.store.decode_key(kv) {
                // A listing leaves out an invalid entry too.
                self.members.remove(&key);
            }
        }

        if let Some(kv) = response.events().last().and_then(etcd_client::Event::kv) {
            self.next_revision = kv.mod_revision().unsigned_abs() + 1;
        }
        Ok(())
    }

    /// Checks after an interruption that etcd has the members that were seen, at the revision at which they were seen.
    /// Its current revision alone does not tell: after a loss, new writes may have reached the old number.
    async fn check_for_data_loss(&self) -> Result<(), StreamEnd> {
        let seen_revision = self.next_revision - 1;
        if self.store.revision().await.map_err(StreamEnd::Lost)? < seen_revision {
            return Err(StreamEnd::DataLost);
        }

        match self.store.list(&self.prefix, Some(seen_revision)).await {
            Ok(listing) if listing.members.iter().eq(self.members.values()) => Ok(()),
            Ok(_) => Err(StreamEnd::DataLost),
            Err(failure) if is_compacted(&failure) => Err(StreamEnd::Compacted),
            Err(failure) => Err(StreamEnd::Lost(failure)),
        }
    }
}

/// Returns the next response; None if there is none until the given time.
async fn receive(responses: &mut WatchResponseStream, deadline: Instant) -> Result<Option<WatchResponse>, StreamEnd> {
    let lost = |reason: String| StreamEnd::Lost(StoreFailure::Unavailable(reason));
    match timeout_at(deadline, responses.message()).await {
        Ok(Ok(Some(response))) => Ok(Some(response)),
        Ok(Ok(None)) => Err(lost("the stream ended".to_owned())),
        Ok(Err(error)) => Err(lost(error.to_string())),
        Err(_) => Ok(None),
    }
}

fn silence_failure(duration: Duration) -> StoreFailure {
    StoreFailure::Unavailable(format!("a watch received nothing for {duration:?}"))
}
