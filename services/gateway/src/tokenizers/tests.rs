//! Tests of the order and the memory of tokenizer jobs, and of calls that fail or whose caller has gone.

use std::time::Duration;

use dispatch::{DeadlineKind, LaneId, TenantId};
use protocol::Weight;
use tokio::sync::mpsc;

use super::queue::Job;
use super::*;

/// A queue in which the name of a call's tenant stands for its function.
type NamedQueue = JobQueue<&'static str>;

const TEST_TIMEOUT: Duration = Duration::from_secs(60);
const SMALL: InputCost = cost(1000, 1 << 20);
const MEDIUM: InputCost = cost(1 << 20, 40 << 20);
const LARGE: InputCost = cost(8 << 20, 100 << 20);

const fn cost(bytes: usize, result_memory: usize) -> InputCost {
    InputCost { bytes, working_memory: 0, result_memory }
}

fn key(tenant: &str) -> QueueKey {
    QueueKey { tenant: TenantId::new(tenant), weight: Weight::ONE, lane: LaneId(0), deadline: DeadlineKind::Fixed }
}

fn deadline() -> Instant {
    Instant::now() + TEST_TIMEOUT
}

fn push(queue: &mut NamedQueue, tenant: &'static str, costs: &[InputCost]) -> CallId {
    queue.push(key(tenant), costs, tenant)
}

/// Starts all jobs that can start, and checks their tenants.
#[track_caller]
fn start(queue: &mut NamedQueue, expected: &[&str]) -> Vec<Job> {
    let (jobs, tenants): (Vec<_>, Vec<_>) = std::iter::from_fn(|| queue.start_next()).unzip();
    assert_eq!(tenants, expected);
    jobs
}

/// Checks that jobs of these tenants run one after another. Each leaves results of this size.
#[track_caller]
fn check_order(queue: &mut NamedQueue, expected: &[&str], result_memory: usize) {
    for tenant in expected {
        let jobs = start(queue, &[tenant]);
        queue.finish(&jobs[0], result_memory);
    }
}

fn index(index: usize, _: IsWanted<'_>) -> Result<Converted<usize>, JobError> {
    Ok(Converted { value: index, memory: 1 })
}

#[test]
fn tenants_take_turns_by_bytes() {
    let mut queue = NamedQueue::new(1);
    for (tenant, bytes) in [("a", 9000), ("a", 9000), ("a", 9000), ("b", 3000), ("b", 3000), ("b", 3000), ("b", 3000)] {
        push(&mut queue, tenant, &[cost(bytes, 0)]);
    }
    check_order(&mut queue, &["a", "b", "b", "b", "a", "b", "a"], 0);
}

#[test]
fn smaller_calls_start_while_a_large_one_has_all_threads_or_all_memory() {
    for (threads, memory) in [(2, 0), (32, MEMORY_LIMIT / 2)] {
        let mut queue = NamedQueue::new(threads);
        push(&mut queue, "large", &[cost(LARGE.bytes, memory); 8]);
        start(&mut queue, &["large", "large"]);

        for _ in 0..2 {
            push(&mut queue, "medium", &[MEDIUM]);
            push(&mut queue, "small", &[SMALL]);
        }
        start(&mut queue, &["small", "medium"]);
    }
}

#[test]
fn smaller_calls_do_not_starve_a_large_one() {
    let mut queue = NamedQueue::new(3);
    for _ in 0..100 {
        push(&mut queue, "medium", &[MEDIUM]);
    }
    let jobs = start(&mut queue, &["medium"; 3]);

    push(&mut queue, "large", &[cost(LARGE.bytes, MEMORY_LIMIT)]);
    queue.finish(&jobs[0], 0);
    start(&mut queue, &[]);
    queue.finish(&jobs[1], 0);
    start(&mut queue, &["large"]);
}

#[test]
fn large_calls_take_turns_until_memory_is_short_and_then_one_finishes() {
    let mut queue = NamedQueue::new(1);
    let calls = ["a", "b"].map(|tenant| push(&mut queue, tenant, &[LARGE; 4]));
    check_order(&mut queue, &["a", "b", "a", "a", "a"], 60 << 20);
    assert_eq!(queue.memory(), 5 * (60 << 20));

    queue.remove(calls[0]);
    let running = start(&mut queue, &["b"]);
    let never_started = push(&mut queue, "c", &[LARGE; 2]);
    assert_eq!(queue.waiting_calls(), 1);

    queue.remove(never_started);
    queue.remove(calls[1]);
    queue.finish(&running[0], 60 << 20);
    assert_eq!((queue.memory(), queue.waiting_calls(), queue.waiting_bytes()), (0, 0, 0));
}

#[tokio::test]
async fn results_keep_their_order_and_a_panic_fails_only_its_call() {
    let tokenizers = Tokenizers::new(4).unwrap();
    let panics = tokenizers.run(key("a"), &[SMALL; 500], deadline(), |input, is_wanted| {
        assert_ne!(input, 77, "a test");
        index(input, is_wanted)
    });

    let (panics, other) = tokio::join!(panics, tokenizers.run(key("a"), &[SMALL; 500], deadline(), index));
    assert_eq!((panics, other), (Err(JobError::Failed), Ok((0..500).collect())));
}

#[tokio::test]
async fn a_long_job_lets_small_ones_pass_and_stops_when_its_caller_has_gone() {
    let tokenizers = Tokenizers::new(1).unwrap();
    let (sender, mut started) = mpsc::unbounded_channel();
    let endless = move |input: usize, is_wanted: IsWanted<'_>| {
        sender.send(()).unwrap();
        while is_wanted() {
            thread::sleep(Duration::from_millis(1));
        }
        index(input, is_wanted)
    };

    let mut gone = Box::pin(tokenizers.run(key("a"), &[LARGE], deadline(), endless.clone()));
    assert!(futures_util::poll!(&mut gone).is_pending());
    started.recv().await;
    assert_eq!(tokenizers.run(key("b"), &[SMALL], deadline(), index).await, Ok(vec![0]));
    drop(gone);
    assert_eq!(tokenizers.run(key("a"), &[LARGE], deadline(), index).await, Ok(vec![0]));

    let soon = Instant::now() + Duration::from_millis(20);
    assert_eq!(tokenizers.run(key("a"), &[LARGE], soon, endless).await, Err(JobError::TooLate));
    assert_eq!(tokenizers.run(key("a"), &[LARGE], deadline(), index).await, Ok(vec![0]));
}
