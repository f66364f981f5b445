//! Tests of the order of tokenizer jobs, and of jobs whose caller has gone.

use std::num::NonZeroU32;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

use dispatch::{LaneId, TenantId};

use super::*;

const TEST_TIMEOUT: Duration = Duration::from_secs(60);

fn cost(tenant: &str, bytes: usize) -> JobCost {
    let queue_key = QueueKey { tenant: TenantId::new(tenant), weight: NonZeroU32::MIN, lane: LaneId(0) };
    JobCost { queue_key, bytes, memory: bytes }
}

fn deadline() -> Instant {
    Instant::now() + TEST_TIMEOUT
}

/// Queues jobs in this order while the only thread is busy. Returns the order in which they ran.
async fn run_order(specs: Vec<(&'static str, usize)>) -> Vec<&'static str> {
    let tokenizers = Tokenizers::new(1).unwrap();
    let (gate, busy) = std::sync::mpsc::channel::<()>();
    let ran = Arc::<Mutex<Vec<&str>>>::default();
    let count = specs.len();

    // this job never lets others run in between
    let first = tokenizers.run(cost("busy", 1), deadline(), move |_| assert!(busy.recv().is_err()));
    let jobs = specs.into_iter().map(|(tenant, bytes)| {
        let ran = Arc::clone(&ran);
        tokenizers.run(cost(tenant, bytes), deadline(), move |_| ran.lock().unwrap().push(tenant))
    });

    let mut first = std::pin::pin!(first);
    assert!(futures_util::poll!(&mut first).is_pending());

    let mut queued = futures_util::future::join_all(jobs);
    assert!(futures_util::poll!(&mut queued).is_pending());

    drop(gate);
    assert_eq!(first.await, Ok(()));
    assert!(queued.await.iter().all(Result::is_ok));
    assert_eq!(ran.lock().unwrap().len(), count);

    let ran = ran.lock().unwrap();
    ran.clone()
}

#[tokio::test]
async fn tenants_take_turns_by_bytes() {
    let order =
        run_order(vec![("a", 9000), ("a", 9000), ("a", 9000), ("b", 3000), ("b", 3000), ("b", 3000), ("b", 3000)])
            .await;
    assert_eq!(order, ["a", "b", "b", "b", "a", "b", "a"]);
}

#[tokio::test]
async fn a_small_job_preempts_a_long_one() {
    let tokenizers = Tokenizers::new(1).unwrap();
    let finished = Arc::new(AtomicUsize::new(0));
    let seen_by_large = Arc::clone(&finished);
    let counted_by_small = Arc::clone(&finished);

    let large = tokenizers.run(cost("large", 1 << 20), deadline(), move |cancellation| {
        while seen_by_large.load(Ordering::Relaxed) < 2 {
            assert!(cancellation.is_wanted());
            thread::sleep(Duration::from_millis(1));
        }
    });
    let nested = tokenizers.run(cost("small", 100), deadline(), move |cancellation| {
        // no other job starts within this one
        assert!(cancellation.is_wanted());
        counted_by_small.fetch_add(1, Ordering::Relaxed);
    });
    let panics = tokenizers.run(cost("other", 100), deadline(), |_| panic!("a test"));
    let counted_by_last = Arc::clone(&finished);
    let last = tokenizers
        .run(cost("small", 100), deadline(), move |_| assert!(counted_by_last.fetch_add(1, Ordering::Relaxed) < 2));

    let (large, nested, panics, last) = tokio::join!(large, nested, panics, last);
    assert_eq!((large, nested, panics, last), (Ok(()), Ok(()), Err::<(), _>(JobError::Failed), Ok(())));
    assert_eq!(tokenizers.run(cost("a", 1), deadline(), |_| 7).await, Ok(7));
}

#[tokio::test]
async fn small_jobs_do_not_starve_a_large_one_or_preempt_each_other() {
    const JOBS: usize = 500;
    let tokenizers = Tokenizers::new(1).unwrap();
    let done = Arc::new(AtomicUsize::new(0));

    // each job sleeps for two milliseconds after each check
    let run_checking_job = |bytes, checks| {
        let done = Arc::clone(&done);
        tokenizers.run(cost("a", bytes), deadline(), move |cancellation| {
            for _ in 0..checks {
                assert!(cancellation.is_wanted());
                thread::sleep(Duration::from_millis(2));
            }
            done.fetch_add(1, Ordering::Relaxed)
        })
    };

    let large = run_checking_job(MAX_SMALL_JOB_BYTES + 1, 20);
    let small = futures_util::future::join_all((0..JOBS).map(|_| run_checking_job(1, 1)));
    let (large, small) = tokio::join!(large, small);
    assert!((1..JOBS / 2).contains(&large.unwrap()), "{large:?}");
    assert!(small.into_iter().map(Result::unwrap).is_sorted());
}

#[tokio::test]
async fn expired_and_cancelled_jobs_stop_and_free_their_thread() {
    let tokenizers = Tokenizers::new(1).unwrap();
    let stopped = Arc::new(AtomicUsize::new(0));
    let endless = |stopped: &Arc<AtomicUsize>| {
        let stopped = Arc::clone(stopped);
        move |cancellation: &dyn Cancellation| {
            while cancellation.is_wanted() {
                thread::sleep(Duration::from_millis(1));
            }
            stopped.fetch_add(1, Ordering::Relaxed);
        }
    };

    let late = Instant::now() + Duration::from_millis(20);
    assert_eq!(tokenizers.run(cost("a", 1 << 20), late, endless(&stopped)).await, Err(JobError::TooLate));

    // this job waits for its turn, and gets it
    assert_eq!(tokenizers.run(cost("a", 1 << 20), deadline(), |_| 1).await, Ok(1));

    let gone = tokenizers.run(cost("a", 1 << 20), deadline(), endless(&stopped));
    assert!(tokio::time::timeout(Duration::from_millis(20), gone).await.is_err());
    assert_eq!(tokenizers.run(cost("a", 1 << 20), deadline(), |_| 2).await, Ok(2));
    assert_eq!(stopped.load(Ordering::Relaxed), 2);

    // a job that never started is forgotten, and one that exceeds the memory limit does not start
    let never = tokenizers.run(cost("a", MEMORY_LIMIT), Instant::now(), |_| 3);
    assert!(matches!(never.await, Err(JobError::TooLate) | Ok(3)));

    let large = JobCost { memory: MEMORY_LIMIT + 1, ..cost("a", 1) };
    assert_eq!(tokenizers.run(large, deadline(), |_| ()).await, Err(JobError::TooLarge));
}
