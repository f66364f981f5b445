//! Tests of both registries. Each test runs in memory and with a real etcd, over a connection with fault injection.

mod proxy;
mod random;
mod slow;

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::sync::Mutex;
use tokio::time::{sleep, timeout};

use crate::etcd_cluster::EtcdCluster;
use crate::{
    Change, Claim, Error, EtcdOptions, Event, Incarnation, Key, MAX_KEYS, MAX_VALUE_BYTES, Member, Memory, Prefix,
    Registry, Watch,
};
use proxy::Proxy;

const A: Incarnation = Incarnation::new(0xa);
const B: Incarnation = Incarnation::new(0xb);

/// Time limit for anything that a test waits for.
const TEST_TIMEOUT: Duration = Duration::from_secs(120);
/// The lease in etcd, whose clock cannot be paused. It is far longer than a short cut or the delays of a busy machine.
/// A holder learns of a loss only when it renews, so a longer one would slow the tests down.
const LEASE: Duration = Duration::from_secs(12);

// === helpers ===

/// A registry to test.
enum TestRegistry {
    Memory(Memory),
    Etcd { cluster: Arc<EtcdCluster>, namespace: String },
}

/// A client with a connection of its own.
struct TestClient {
    registry: Registry,
    link: FaultyLink,
}

/// The part of a client's connection that injects faults.
enum FaultyLink {
    Memory(Memory),
    Etcd(Proxy),
}

impl TestRegistry {
    fn memory() -> Self {
        Self::Memory(Memory::new())
    }

    /// Creates a namespace in a single-node etcd, which all tests share and which ends with the last of them.
    async fn etcd() -> Self {
        static SHARED: Mutex<Weak<EtcdCluster>> = Mutex::const_new(Weak::new());
        static NAMESPACES: AtomicUsize = AtomicUsize::new(0);

        let mut shared = SHARED.lock().await;
        let cluster = match shared.upgrade() {
            Some(cluster) => cluster,
            None => Arc::new(EtcdCluster::start(1).await),
        };
        *shared = Arc::downgrade(&cluster);

        Self::Etcd { cluster, namespace: format!("test/{}", NAMESPACES.fetch_add(1, Ordering::Relaxed)) }
    }

    /// Creates a client whose connection has fault injection.
    async fn client(&self) -> TestClient {
        self.client_with_lease(LEASE).await
    }

    /// Does the same with this lease in etcd. Leases in memory never end by themselves.
    async fn client_with_lease(&self, lease: Duration) -> TestClient {
        match self {
            Self::Memory(memory) => {
                let memory = memory.new_connection();
                TestClient { registry: memory.registry(), link: FaultyLink::Memory(memory) }
            }
            Self::Etcd { cluster, namespace } => {
                let proxy = Proxy::start(cluster.endpoint(0).rsplit('/').next().unwrap()).await;
                let options = EtcdOptions { endpoints: vec![proxy.url()], lease, ..cluster.options() };
                TestClient { registry: connect(namespace, options).await, link: FaultyLink::Etcd(proxy) }
            }
        }
    }

    /// Creates a client without fault injection.
    async fn registry(&self) -> Registry {
        match self {
            Self::Memory(memory) => memory.new_connection().registry(),
            Self::Etcd { cluster, namespace } => {
                let options = EtcdOptions { lease: LEASE, attempt_timeout: LEASE / 3, ..cluster.options() };
                connect(namespace, options).await
            }
        }
    }

    /// Ends the lease of a claim, as if it had expired.
    async fn expire(&self, key: &Key) {
        match self {
            Self::Memory(memory) => assert!(memory.expire(key)),
            Self::Etcd { cluster, namespace } => {
                let mut client = cluster.client(0).await;
                let lease = client.get(format!("{namespace}/{key}"), None).await.unwrap().kvs()[0].lease();
                client.lease_revoke(lease).await.unwrap();
            }
        }
    }

    async fn compact(&self) {
        match self {
            Self::Memory(memory) => memory.compact(),
            Self::Etcd { cluster, .. } => cluster.compact().await,
        }
    }
}

async fn connect(namespace: &str, options: EtcdOptions) -> Registry {
    Registry::etcd(EtcdOptions { namespace: namespace.to_owned(), deadline: TEST_TIMEOUT, ..options }).await.unwrap()
}

impl TestClient {
    fn cut(&self) {
        match &self.link {
            FaultyLink::Memory(memory) => memory.set_reachable(false),
            FaultyLink::Etcd(proxy) => proxy.cut(),
        }
    }

    fn restore(&self) {
        match &self.link {
            FaultyLink::Memory(memory) => memory.set_reachable(true),
            FaultyLink::Etcd(proxy) => proxy.restore(),
        }
    }

    /// Loses the response to the next write of this value. The write succeeds.
    fn lose_response_to(&self, value: &[u8]) {
        match &self.link {
            FaultyLink::Memory(memory) => memory.lose_responses(1),
            FaultyLink::Etcd(proxy) => proxy.lose_response_to(value),
        }
    }
}

/// Declares each test once for each registry.
macro_rules! test_both_registries {
    ($($test:ident),* $(,)?) => { $(
        mod $test {
            #[tokio::test(start_paused = true)]
            async fn memory() {
                super::within_timeout(super::$test(super::TestRegistry::memory())).await;
            }

            #[tokio::test]
            async fn etcd() {
                super::within_timeout(super::$test(super::TestRegistry::etcd().await)).await;
            }
        }
    )* };
}

async fn within_timeout<T>(future: impl Future<Output = T>) -> T {
    timeout(TEST_TIMEOUT, future).await.expect("it takes too long")
}

fn key(text: &str) -> Key {
    Key::new(text).unwrap()
}

fn keys(texts: &[&str]) -> Vec<Key> {
    texts.iter().map(|text| key(text)).collect()
}

#[track_caller]
fn check_claimed(result: Result<Claim, Error>, expected_holder: Incarnation) {
    match result {
        Err(Error::Claimed { holder, .. }) => assert_eq!(holder, expected_holder),
        Err(error) => panic!("{error}"),
        Ok(_) => panic!("claimed twice"),
    }
}

#[track_caller]
fn check_lost<T>(result: Result<T, Error>) {
    assert!(matches!(result, Err(Error::Lost { .. })), "not lost: {:?}", result.err());
}

/// Returns the keys and values below a prefix, as text.
async fn values(registry: &Registry, prefix: &Prefix) -> Vec<(String, String)> {
    texts(&registry.list(prefix).await.unwrap())
}

fn texts(members: &[Member]) -> Vec<(String, String)> {
    let text = |member: &Member| (member.key.to_string(), String::from_utf8(member.value.clone()).unwrap());
    members.iter().map(text).collect()
}

/// Returns the next event of a watch as a short text.
async fn next_event(watch: &mut Watch) -> String {
    let short = |(key, value): (String, String)| format!("{key}={value}");
    match within_timeout(watch.next()).await {
        Event::Reset(members) => {
            format!("reset {}", texts(&members).into_iter().map(short).collect::<Vec<_>>().join(" "))
        }
        Event::Add(member) => format!("add {}", texts(&[member]).into_iter().map(short).collect::<String>()),
        Event::Remove(key) => format!("remove {key}"),
    }
}

/// Checks that no event comes for a while.
async fn check_quiet(watch: &mut Watch, time: Duration) {
    if let Ok(event) = timeout(time, watch.next()).await {
        panic!("{event:?}");
    }
}

/// Follows a watch until it yields these members, and returns the number of resets.
async fn follow_until(
    watch: &mut Watch,
    view: &mut BTreeMap<Key, Member>,
    is_done: impl Fn(&BTreeMap<Key, Member>) -> bool,
) -> usize {
    let mut resets = 0;
    within_timeout(async {
        while !is_done(view) {
            match watch.next().await {
                Event::Reset(members) => {
                    resets += 1;
                    *view = members.into_iter().map(|member| (member.key.clone(), member)).collect();
                }
                Event::Add(member) => drop(view.insert(member.key.clone(), member)),
                Event::Remove(key) => drop(view.remove(&key).expect("only what is there is removed")),
            }
        }
    })
    .await;
    resets
}

// === the suite ===

test_both_registries![
    a_key_has_one_holder,
    all_keys_or_none,
    values_change,
    a_lease_ends,
    epochs_grow,
    epochs_close,
    a_watch_follows,
    a_watch_continues_after_a_cut,
    a_watch_resets_after_compaction,
    a_short_cut_keeps_the_claim,
    a_long_cut_loses_the_claim,
    a_lost_response_causes_no_second_write,
    changes_require_the_revision_that_was_read,
    a_dropped_claim_is_released,
    waiting_for_a_claim,
    many_members,
    limits_are_enforced,
];

async fn a_key_has_one_holder(backend: TestRegistry) {
    let registry = backend.registry().await;
    let other_registry = backend.registry().await;
    let rank = keys(&["r/0"]);

    let claim = registry.claim(&rank, A, b"x").await.unwrap();
    assert_eq!((claim.keys(), claim.incarnation()), (&*rank, A));
    check_claimed(other_registry.claim(&rank, B, b"y").await, A);
    let held = other_registry.list(&Prefix::all()).await.unwrap();
    assert_eq!((held[0].holder, texts(&held)), (A, vec![("r/0".to_owned(), "x".to_owned())]));

    claim.release().await.unwrap();
    assert_eq!(values(&other_registry, &Prefix::all()).await, []);

    let claim = other_registry.claim(&rank, B, b"y").await.unwrap();
    check_claimed(registry.claim(&rank, A, b"x").await, B);
    drop(claim);
}

async fn all_keys_or_none(backend: TestRegistry) {
    let registry = backend.registry().await;
    let first = registry.claim(&keys(&["r/1"]), A, b"a").await.unwrap();
    check_claimed(registry.claim(&keys(&["r/0", "r/1"]), B, b"b").await, A);
    assert_eq!(values(&registry, &Prefix::all()).await.len(), 1);

    first.release().await.unwrap();
    let both_keys = registry.claim(&keys(&["r/0", "r/1"]), B, b"b").await.unwrap();
    let members = registry.list(&Prefix::all()).await.unwrap();
    assert_eq!(members.iter().map(|member| member.holder).collect::<Vec<_>>(), [B, B]);

    backend.expire(&key("r/1")).await;
    assert_eq!(values(&registry, &Prefix::all()).await, []);
    within_timeout(both_keys.lost()).await;
}

async fn values_change(backend: TestRegistry) {
    let registry = backend.registry().await;
    let claim = registry.claim(&keys(&["r/0", "r/1"]), A, b"1").await.unwrap();
    let before = registry.list(&Prefix::all()).await.unwrap();

    for value in ["2", "2", ""] {
        claim.update(value.as_bytes()).await.unwrap();
        let members = registry.list(&Prefix::all()).await.unwrap();
        assert_eq!(texts(&members), [("r/0".to_owned(), value.to_owned()), ("r/1".to_owned(), value.to_owned())]);
        assert!(members[0].revision > before[0].revision && members[0].revision == members[1].revision);
    }

    // Concurrent updates are serialized.
    let updates = ["3", "4", "5"].map(|value| claim.update(value.as_bytes()));
    for update in updates.map(|update| async { update.await.unwrap() }) {
        update.await;
    }
    let (first, second) = tokio::join!(claim.update(b"6"), claim.update(b"7"));
    assert!(first.is_ok() && second.is_ok());
    assert_eq!(values(&registry, &key("r").below()).await[0].1, "7");
}

async fn a_lease_ends(backend: TestRegistry) {
    let registry = backend.registry().await;
    let other_registry = backend.registry().await;
    let rank = keys(&["r/0"]);
    let claim = registry.claim(&rank, A, b"x").await.unwrap();

    backend.expire(&rank[0]).await;
    within_timeout(claim.lost()).await;
    check_lost(claim.update(b"y").await);
    check_lost(claim.open_epoch(&key("epoch"), b"z").await);

    let other = other_registry.claim(&rank, B, b"other").await.unwrap();
    check_lost(claim.update(b"y").await);
    claim.release().await.unwrap();
    assert_eq!(values(&registry, &Prefix::all()).await[0].1, "other");

    other.release().await.unwrap();
    let again = registry.claim(&rank, A, b"again").await.unwrap();
    again.update(b"and again").await.unwrap();

    // A write also detects the loss of a claim, before the renewal of the lease does.
    backend.expire(&rank[0]).await;
    check_lost(again.update(b"late").await);
    within_timeout(again.lost()).await;
}

async fn epochs_grow(backend: TestRegistry) {
    let registry = backend.registry().await;
    let rank = keys(&["r/0"]);
    let epoch = key("epoch");
    let mut watch = registry.watch(&epoch.folder());
    assert_eq!(next_event(&mut watch).await, "reset ");

    let claim = registry.claim(&rank, A, b"").await.unwrap();
    let first = claim.open_epoch(&epoch, b"here").await.unwrap();
    claim.update(b"leading").await.unwrap();
    let second = claim.open_epoch(&epoch, b"here").await.unwrap();
    assert!(second > first);

    let listed = registry.list(&Prefix::all()).await.unwrap();
    assert_eq!((&listed[0].key, listed[0].revision, listed[0].holder), (&epoch, second, A));

    for event in ["add r/0=", "add epoch=here", "add r/0=leading", "add epoch=here"] {
        assert_eq!(next_event(&mut watch).await, event);
    }

    // The epoch outlives the lease, and the next holder's number is greater.
    backend.expire(&rank[0]).await;
    assert_eq!(next_event(&mut watch).await, "remove r/0");
    let claim = registry.claim(&rank, B, b"").await.unwrap();
    assert_eq!(values(&registry, &Prefix::all()).await[0], ("epoch".to_owned(), "here".to_owned()));
    assert!(claim.open_epoch(&epoch, b"there").await.unwrap() > second);
}

async fn epochs_close(backend: TestRegistry) {
    let registry = backend.registry().await;
    let epoch = key("replicas/a/epoch");
    let claim = registry.claim(&keys(&["replicas/a/ranks/0"]), A, b"").await.unwrap();

    let first = claim.open_epoch(&epoch, b"1").await.unwrap();
    let second = claim.open_epoch(&epoch, b"2").await.unwrap();
    registry.close_epoch(&epoch, first).await.unwrap();
    assert_eq!(values(&registry, &Prefix::all()).await.len(), 2);

    registry.close_epoch(&epoch, second).await.unwrap();
    registry.close_epoch(&epoch, second).await.unwrap();
    assert_eq!(values(&registry, &Prefix::all()).await.len(), 1);
    assert!(claim.open_epoch(&epoch, b"2").await.unwrap() > second);
}

async fn a_watch_follows(backend: TestRegistry) {
    let registry = backend.registry().await;
    let old = registry.claim(&keys(&["a/0", "ab/0"]), A, b"old").await.unwrap();
    let mut watch = registry.watch(&key("a").below());
    assert_eq!(next_event(&mut watch).await, "reset a/0=old");

    let new = registry.claim(&keys(&["a/1", "a/2/3"]), B, b"new").await.unwrap();
    assert_eq!(next_event(&mut watch).await, "add a/1=new");
    assert_eq!(next_event(&mut watch).await, "add a/2/3=new");

    old.update(b"older").await.unwrap();
    assert_eq!(next_event(&mut watch).await, "add a/0=older");
    old.release().await.unwrap();
    assert_eq!(next_event(&mut watch).await, "remove a/0");

    assert_eq!(next_event(&mut registry.watch(&Prefix::all())).await, "reset a/1=new a/2/3=new");
    assert_eq!(next_event(&mut registry.watch(&key("a/1").below())).await, "reset ");

    drop(new);
    let mut gone = [next_event(&mut watch).await, next_event(&mut watch).await];
    gone.sort();
    assert_eq!(gone, ["remove a/1", "remove a/2/3"]);
}

async fn a_watch_continues_after_a_cut(backend: TestRegistry) {
    let client = backend.client().await;
    let other = backend.registry().await;
    let claim = other.claim(&keys(&["r/0"]), A, b"1").await.unwrap();
    let mut watch = client.registry.watch(&Prefix::all());
    assert_eq!(next_event(&mut watch).await, "reset r/0=1");
    claim.update(b"seen").await.unwrap();
    assert_eq!(next_event(&mut watch).await, "add r/0=seen");

    client.cut();
    claim.update(b"2").await.unwrap();
    let epoch = claim.open_epoch(&key("epoch"), b"e").await.unwrap();
    other.close_epoch(&key("epoch"), epoch).await.unwrap();
    check_quiet(&mut watch, Duration::from_millis(2500)).await;

    client.restore();
    for event in ["add r/0=2", "add epoch=e", "remove epoch"] {
        assert_eq!(next_event(&mut watch).await, event);
    }
}

async fn a_watch_resets_after_compaction(backend: TestRegistry) {
    let client = backend.client().await;
    let other = backend.registry().await;
    let claim = other.claim(&keys(&["r/0"]), A, b"1").await.unwrap();
    let gone = other.claim(&keys(&["r/1"]), A, b"1").await.unwrap();
    let mut watch = client.registry.watch(&Prefix::all());
    assert_eq!(next_event(&mut watch).await, "reset r/0=1 r/1=1");

    client.cut();
    claim.update(b"2").await.unwrap();
    gone.release().await.unwrap();
    check_quiet(&mut watch, Duration::from_millis(2500)).await;

    backend.compact().await;
    if let FaultyLink::Etcd(proxy) = &client.link {
        proxy.drop_connections(); // data that etcd has already sent would be enough
    }

    client.restore();
    assert_eq!(next_event(&mut watch).await, "reset r/0=2");
    claim.update(b"3").await.unwrap();
    assert_eq!(next_event(&mut watch).await, "add r/0=3");
}

async fn a_short_cut_keeps_the_claim(backend: TestRegistry) {
    let client = backend.client().await;
    let other = backend.registry().await;
    let mut watch = other.watch(&Prefix::all());
    assert_eq!(next_event(&mut watch).await, "reset ");
    let claim = client.registry.claim(&keys(&["r/0"]), A, b"1").await.unwrap();
    assert_eq!(next_event(&mut watch).await, "add r/0=1");

    // the first renewal is due after a third of the lease, and falls into the cut
    sleep(LEASE / 4).await;
    client.cut();
    let (updated, ()) = tokio::join!(claim.update(b"2"), async {
        sleep(Duration::from_millis(1500)).await;
        client.restore();
    });
    updated.unwrap();
    assert_eq!(next_event(&mut watch).await, "add r/0=2");

    // Only a renewed lease lasts this long.
    check_quiet(&mut watch, LEASE).await;
    timeout(Duration::ZERO, claim.lost()).await.expect_err("not lost");
}

async fn a_long_cut_loses_the_claim(backend: TestRegistry) {
    let client = backend.client_with_lease(Duration::from_secs(3)).await;
    let other = backend.registry().await;
    let rank = keys(&["r/0"]);
    let claim = client.registry.claim(&rank, A, b"1").await.unwrap();

    client.cut();
    if matches!(backend, TestRegistry::Memory(_)) {
        backend.expire(&rank[0]).await; // the registry in memory has no clock
    }
    let taken = within_timeout(other.claim_when_free(&rank, B, b"2")).await.unwrap();
    timeout(Duration::from_secs(2), claim.lost()).await.expect_err("nobody has told the holder yet");

    client.restore();
    within_timeout(claim.lost()).await;
    check_lost(claim.update(b"3").await);
    taken.update(b"4").await.unwrap();
    assert_eq!(values(&other, &Prefix::all()).await[0].1, "4");
}

async fn a_lost_response_causes_no_second_write(backend: TestRegistry) {
    let client = backend.client().await;
    let other = backend.registry().await;
    let rank = keys(&["r/0", "r/1"]);
    let epoch = key("epoch");
    let mut watch = other.watch(&Prefix::all());
    assert_eq!(next_event(&mut watch).await, "reset ");

    client.lose_response_to(b"claimed");
    let claim = client.registry.claim(&rank, A, b"claimed").await.unwrap();
    client.lose_response_to(b"updated");
    claim.update(b"updated").await.unwrap();
    client.lose_response_to(b"opened");
    let first = claim.open_epoch(&epoch, b"opened").await.unwrap();
    client.lose_response_to(b"opened");
    let second = claim.open_epoch(&epoch, b"opened").await.unwrap();
    claim.update(b"end").await.unwrap();

    for event in ["r/0=claimed", "r/1=claimed", "r/0=updated", "r/1=updated"] {
        assert_eq!(next_event(&mut watch).await, format!("add {event}"));
    }
    for number in [first, second] {
        let Event::Add(opened) = within_timeout(watch.next()).await else { panic!("no epoch") };
        assert_eq!((opened.key, opened.revision), (epoch.clone(), number));
    }
    assert_eq!(next_event(&mut watch).await, "add r/0=end");
}

async fn changes_require_the_revision_that_was_read(backend: TestRegistry) {
    let client = backend.client().await;
    let other = backend.registry().await;
    let change = |name: &str, seen, value: Option<&str>| Change {
        key: key(name),
        expected_revision: seen,
        value: value.map(Into::into),
    };

    let new = [change("k/a", 0, Some("new")), change("k/b", 0, Some("new"))];
    assert!(client.registry.change(&new, A).await.unwrap());
    assert!(!other.change(&new, B).await.unwrap());
    let read = other.list(&Prefix::all()).await.unwrap();
    assert_eq!(texts(&read), [("k/a".to_owned(), "new".to_owned()), ("k/b".to_owned(), "new".to_owned())]);
    assert_eq!((read[0].holder, read[0].revision), (A, read[1].revision));

    let seen = read[0].revision;
    assert!(other.change(&[change("k/a", seen, Some("newer"))], B).await.unwrap());

    // A change of one key since then prevents all changes.
    let late = [change("k/a", seen, None), change("k/b", seen, None)];
    assert!(!client.registry.change(&late, A).await.unwrap());
    assert_eq!(values(&other, &Prefix::all()).await.len(), 2);

    // A change whose response is lost is retried, but made only once.
    client.lose_response_to(b"newest");
    assert!(client.registry.change(&[change("k/b", seen, Some("newest"))], A).await.unwrap());
    let seen = other.list(&Prefix::all()).await.unwrap()[1].revision;
    assert!(client.registry.change(&[change("k/b", seen, None)], A).await.unwrap());
    assert_eq!(values(&other, &Prefix::all()).await, [("k/a".to_owned(), "newer".to_owned())]);
}

async fn a_dropped_claim_is_released(backend: TestRegistry) {
    let registry = backend.registry().await;
    let other_registry = backend.registry().await;
    let rank = keys(&["r/0"]);

    drop(registry.claim(&rank, A, b"").await.unwrap());
    let claim = within_timeout(other_registry.claim_when_free(&rank, B, b"")).await.unwrap();
    claim.release().await.unwrap();

    // A claim that is cancelled at any moment leaves nothing behind.
    for micros in (0..6000).step_by(400) {
        let _ = timeout(Duration::from_micros(micros), registry.claim(&rank, A, b"")).await;
    }
    within_timeout(other_registry.claim_when_free(&rank, B, b"")).await.unwrap();

    // A cancelled update does no harm either: the next one continues from the registry's state.
    let claim = within_timeout(registry.claim_when_free(&rank, A, b"")).await.unwrap();
    for micros in (0..6000).step_by(400) {
        let _ = timeout(Duration::from_micros(micros), claim.update(b"now or never")).await;
    }
    claim.update(b"last").await.unwrap();
    assert_eq!(values(&registry, &Prefix::all()).await[0].1, "last");
}

async fn waiting_for_a_claim(backend: TestRegistry) {
    let registry = backend.registry().await;
    let other_registry = backend.registry().await;
    let rank = keys(&["r/0", "r/1"]);
    let claim = registry.claim(&keys(&["r/1"]), A, b"").await.unwrap();

    let waiting = tokio::spawn(async move { other_registry.claim_when_free(&rank, B, b"mine").await });
    sleep(Duration::from_millis(300)).await;
    claim.update(b"still here").await.unwrap();
    assert!(!waiting.is_finished());

    claim.release().await.unwrap();
    let claim = within_timeout(waiting).await.unwrap().unwrap();
    assert_eq!(values(&registry, &Prefix::all()).await[0], ("r/0".to_owned(), "mine".to_owned()));
    claim.release().await.unwrap();
}

async fn many_members(backend: TestRegistry) {
    let registry = backend.registry().await;
    let mut claims = Vec::new();
    for folder in 0..6 {
        let ranks: Vec<_> = (0..MAX_KEYS).map(|rank| key(&format!("m/{folder}/{rank:02}"))).collect();
        claims.push(registry.claim(&ranks, A, &[folder; 100]).await.unwrap());
    }

    let listed = registry.list(&key("m").below()).await.unwrap();
    assert_eq!(listed.len(), 6 * MAX_KEYS);
    assert!(listed.is_sorted_by_key(|member| &member.key));

    let mut watch = registry.watch(&Prefix::all());
    assert_eq!(watch.next().await, Event::Reset(listed));

    // A slow reader receives all changes in the end.
    for round in 0..4 {
        for claim in &claims {
            claim.update(&[round; MAX_VALUE_BYTES]).await.unwrap();
        }
    }

    let mut view = BTreeMap::new();
    let new = |member: &Member| member.value == [3; MAX_VALUE_BYTES];
    follow_until(&mut watch, &mut view, |view| view.len() == 6 * MAX_KEYS && view.values().all(new)).await;

    // Values of the maximum size need several pages.
    assert_eq!(registry.list(&Prefix::all()).await.unwrap().len(), 6 * MAX_KEYS);
}

async fn limits_are_enforced(backend: TestRegistry) {
    let registry = backend.registry().await;
    registry.check().await.unwrap();
    let rank = keys(&["r/0"]);
    let refused = |result: Result<Claim, Error>| result.map(drop).unwrap_err().to_string();

    assert_eq!(refused(registry.claim(&[], A, b"").await), "registry option keys: a claim needs 1 to 64 keys, found 0");
    let many: Vec<_> = (0..=MAX_KEYS).map(|n| key(&format!("k/{n}"))).collect();
    assert_eq!(
        refused(registry.claim(&many, A, b"").await),
        "registry option keys: a claim needs 1 to 64 keys, found 65"
    );

    let large = vec![0; MAX_VALUE_BYTES + 1];
    let message = "the value for r/0 has 16385 bytes, the limit is 16384";
    assert_eq!(refused(registry.claim(&rank, A, &large).await), message);
    let claim = registry.claim(&rank, A, &large[1..]).await.unwrap();
    assert_eq!(claim.update(&large).await.unwrap_err().to_string(), message);
    assert!(matches!(claim.open_epoch(&key("e"), &large).await, Err(Error::TooLarge { .. })));
    claim.open_epoch(&key("e"), &large[1..]).await.unwrap();

    let change =
        |key: &Key, value: &[u8]| Change { key: key.clone(), expected_revision: 0, value: Some(value.to_vec()) };
    let many: Vec<_> = many.iter().map(|key| change(key, b"")).collect();
    let refused = registry.change(&many, A).await.unwrap_err().to_string();
    assert_eq!(refused, "registry option changes: 65 changes at once exceed the limit of 64");
    assert!(matches!(registry.change(&[change(&key("k"), &large)], A).await, Err(Error::TooLarge { .. })));
    assert_eq!(registry.list(&rank[0].folder()).await.unwrap()[0].value.len(), MAX_VALUE_BYTES);
}

// === without a registry ===

#[test]
fn keys_are_validated_and_split_like_paths() {
    for text in ["a", "replicas/a/ranks/0", "Owner/Model-2.1_v0", "10.0.0.1:80", &"k".repeat(255)] {
        assert_eq!(text.parse::<Key>().unwrap().as_str(), text);
    }

    for (text, reason) in [
        ("", "has an empty segment"),
        ("/a", "has an empty segment"),
        ("a//b", "has an empty segment"),
        ("a/", "has an empty segment"),
        ("a b", "holds ' '"),
        ("a\0", "holds '\\0'"),
        ("ä", "holds 'ä'"),
        (&"k".repeat(256), "longer than 255 bytes"),
    ] {
        let error = Key::new(text).unwrap_err().to_string();
        assert!(error.ends_with(reason), "{error}");
    }

    let rank = key("replicas/a").join("ranks/0").unwrap();
    assert_eq!(rank.segments().collect::<Vec<_>>(), ["replicas", "a", "ranks", "0"]);
    assert_eq!((rank.folder().as_str(), key("a").folder()), ("replicas/a/ranks/", Prefix::all()));
    assert!(key("a").below().contains(&key("a/b")) && !key("a").below().contains(&key("ab")));
    assert!(!key("a").below().contains(&key("a")) && Prefix::all().contains(&key("a")));
}

#[test]
fn incarnations_differ() {
    assert_ne!(Incarnation::random(), Incarnation::random());
    assert_eq!(A.to_string(), "0000000000000000000000000000000a");
}

#[tokio::test]
async fn the_history_of_memory_is_bounded() {
    let memory = Memory::new();
    let writer = memory.registry();
    let watcher = memory.new_connection();
    let mut watch = watcher.registry().watch(&Prefix::all());
    let mut view = BTreeMap::new();
    let claim = writer.claim(&keys(&["r/0"]), A, b"0").await.unwrap();
    let has_value = |value: &'static [u8]| {
        move |view: &BTreeMap<Key, Member>| view.get(&key("r/0")).is_some_and(|member| member.value == value)
    };
    follow_until(&mut watch, &mut view, has_value(b"0")).await;

    watcher.set_reachable(false);
    for _ in 0..3000 {
        claim.update(b"1").await.unwrap();
    }
    watcher.set_reachable(true);
    assert_eq!(follow_until(&mut watch, &mut view, has_value(b"1")).await, 1);

    watcher.break_watches();
    claim.update(b"2").await.unwrap();
    assert_eq!(follow_until(&mut watch, &mut view, has_value(b"2")).await, 1);
}

#[tokio::test(start_paused = true)]
async fn calls_to_an_unreachable_registry_eventually_fail() {
    let memory = Memory::new();
    let registry = memory.registry();
    let claim = registry.claim(&keys(&["r/0"]), A, b"0").await.unwrap();

    memory.set_reachable(false);
    let message = "the registry is unavailable: the connection is cut";
    assert_eq!(claim.update(b"1").await.unwrap_err().to_string(), message);
    assert_eq!(registry.check().await.unwrap_err().to_string(), message);
    assert_eq!(registry.list(&Prefix::all()).await.unwrap_err().to_string(), message);
    assert_eq!(registry.claim(&keys(&["r/0"]), B, b"0").await.map(drop).unwrap_err().to_string(), message);

    memory.set_reachable(true);
    claim.update(b"2").await.unwrap();
}
