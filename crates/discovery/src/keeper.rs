//! A watch that keeps the entries of a folder when etcd loses data.
//!
//! Claims return by themselves, because their holders make them again. Other entries would silently go back to older
//! values. So the watch shows them as they were, until etcd has the same values again or an operator has settled the
//! loss.

use tokio::sync::mpsc;

use crate::settlement::wait_for_settlement;
use crate::snapshot::Snapshot;
use crate::store::WatchUpdate;
use crate::{Event, Fault, Key, MAX_PENDING_EVENTS, Member, Prefix, Registry, Watch};

/// The task between a watch of the store and its reader.
struct Keeper {
    registry: Registry,
    prefix: Prefix,
    folder: Key,
    events: mpsc::Sender<WatchUpdate>,
}

// === impl Registry ===

impl Registry {
    /// Works like [`watch`](Registry::watch), but keeps the members of `folder` if etcd loses data. Meanwhile this
    /// process lists the kept members, and cannot change them. The folder must be within the prefix.
    ///
    /// # Panics
    /// Outside of a tokio runtime.
    pub fn watch_keeping(&self, prefix: &Prefix, folder: &Key) -> Watch {
        if !self.is_durable {
            return self.watch(prefix);
        }

        let (sender, events) = mpsc::channel(MAX_PENDING_EVENTS);
        let keeper = Keeper { registry: self.clone(), prefix: prefix.clone(), folder: folder.clone(), events: sender };
        tokio::spawn(async move {
            tokio::select! {
                () = keeper.run() => {}
                () = keeper.events.closed() => {}
            }
        });
        Watch { events }
    }
}

// === impl Keeper ===

impl Keeper {
    async fn run(&self) {
        let mut watch = self.registry.watch(&self.prefix);
        let mut snapshot = Snapshot::new(&self.folder, Vec::new());
        loop {
            let event = match watch.next_update().await {
                WatchUpdate::Event(event) => event,
                WatchUpdate::Interrupted => continue,
                WatchUpdate::DataLost(members) if self.has_values(&members, &snapshot) => Event::Reset(members),
                WatchUpdate::DataLost(members) => {
                    self.hold(snapshot.clone(), members, watch).await;
                    // The old watch may not have reached the settled state yet.
                    watch = self.registry.watch(&self.prefix);
                    continue;
                }
            };
            snapshot.apply(&event);
            self.send(event).await;
        }
    }

    fn has_values(&self, members: &[Member], snapshot: &Snapshot) -> bool {
        snapshot.changes_from(&Snapshot::new(&self.folder, members.to_vec())).is_empty()
    }

    /// Shows the snapshot in place of its folder until the loss is over.
    async fn hold(&self, snapshot: Snapshot, members: Vec<Member>, watch: Watch) {
        tracing::warn!(folder = %self.folder, "{}", Fault::DataLost);
        let snapshot = self.registry.held.hold(snapshot);

        tokio::select! {
            () = self.forward_until_restored(&snapshot, members, watch) => {}
            Ok(()) = wait_for_settlement(&self.registry, &snapshot) => {}
        }
        tracing::info!(folder = %self.folder, "the loss of etcd's data is settled");
    }

    /// Passes on the events of other folders, until etcd has the values of the snapshot.
    async fn forward_until_restored(&self, snapshot: &Snapshot, members: Vec<Member>, mut watch: Watch) {
        let mut stored = Snapshot::new(&self.folder, Vec::new());
        let mut event = Event::Reset(members);
        loop {
            if !stored.apply(&event) {
                self.send(event).await;
            } else if snapshot.changes_from(&stored).is_empty() {
                return;
            } else if let Event::Reset(members) = event {
                self.send(Event::Reset(snapshot.replace_in(members))).await;
            }
            event = watch.next().await;
        }
    }

    async fn send(&self, event: Event) {
        // The task ends as soon as the reader is gone.
        let _ = self.events.send(WatchUpdate::Event(event)).await;
    }
}
