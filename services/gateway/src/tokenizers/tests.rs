//! Tests of the order of tokenizer jobs, and of jobs whose caller has gone.

use std::num::NonZeroU32;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

use dispatch::{LaneId, TenantId};

use super::*;

const LONG: Duration = Duration::from_secs(60);

fn load(tenant: &str, bytes: usize) -> JobCost {
    let share = QueueKey { tenant: TenantId::new(tenant), weight: NonZeroU32::MIN, lane: LaneId(0) };
    JobCost { share, bytes, memory: bytes }
}

fn soon() -> Instant {
    Instant::now() + LONG
}

/// Queues jobs in this order while the only thread is busy. Returns the order in which they ran.
async fn order(loads: Vec<(&'static str, usize)>) -> Vec<&'static str> {
    let tokenizers = Tokenizers::new(1).unwrap();
    let (gate, busy) = std::sync::mpsc::channel::<()>();
    let (done, count) = (Arc::<Mutex<Vec<&str>>>::default(), loads.len());
    // this job never lets others run in between
    let first = tokenizers.run(load("busy", 1), soon(), move |_| assert!(busy.recv().is_err()));
    let jobs = loads.into_iter().map(|(tenant, bytes)| {
        let done = Arc::clone(&done);
        tokenizers.run(load(tenant, bytes), soon(), move |_| done.lock().unwrap().push(tenant))
    });
    let mut first = std::pin::pin!(first);
    assert!(futures_util::poll!(&mut first).is_pending());
    let mut all = futures_util::future::join_all(jobs);
    assert!(futures_util::poll!(&mut all).is_pending());
    drop(gate);
    assert_eq!(first.await, Ok(()));
    assert!(all.await.iter().all(Result::is_ok));
    assert_eq!(done.lock().unwrap().len(), count);
    let done = done.lock().unwrap();
    done.clone()
}

#[tokio::test]
async fn tenants_take_turns_by_bytes() {
    let order =
        order(vec![("a", 9000), ("a", 9000), ("a", 9000), ("b", 3000), ("b", 3000), ("b", 3000), ("b", 3000)]).await;
    assert_eq!(order, ["a", "b", "b", "b", "a", "b", "a"]);
}

#[tokio::test]
async fn a_small_job_preempts_a_long_one() {
    let tokenizers = Tokenizers::new(1).unwrap();
    let looks = Arc::new(AtomicUsize::new(0));
    let (seen, small) = (Arc::clone(&looks), Arc::clone(&looks));
    let large = tokenizers.run(load("large", 1 << 20), soon(), move |wanted| {
        while seen.load(Ordering::Relaxed) < 2 {
            assert!(wanted.is_wanted());
            thread::sleep(Duration::from_millis(1));
        }
    });
    let within = tokenizers.run(load("small", 100), soon(), move |wanted| {
        // no other job starts within this one
        assert!(wanted.is_wanted());
        small.fetch_add(1, Ordering::Relaxed);
    });
    let panics = tokenizers.run(load("other", 100), soon(), |_| panic!("a test"));
    let third = Arc::clone(&looks);
    let last = tokenizers.run(load("small", 100), soon(), move |_| assert!(third.fetch_add(1, Ordering::Relaxed) < 2));
    let (large, within, panics, last) = tokio::join!(large, within, panics, last);
    assert_eq!((large, within, panics, last), (Ok(()), Ok(()), Err::<(), _>(JobError::Failed), Ok(())));
    assert_eq!(tokenizers.run(load("a", 1), soon(), |_| 7).await, Ok(7));
}

#[tokio::test]
async fn small_jobs_do_not_starve_a_large_one_or_preempt_each_other() {
    const JOBS: usize = 500;
    let (tokenizers, done) = (Tokenizers::new(1).unwrap(), Arc::new(AtomicUsize::new(0)));
    // each takes two milliseconds, and so does it take for the large one to look up
    let looks_up = |bytes, looks| {
        let done = Arc::clone(&done);
        tokenizers.run(load("a", bytes), soon(), move |wanted| {
            for _ in 0..looks {
                assert!(wanted.is_wanted());
                thread::sleep(Duration::from_millis(2));
            }
            done.fetch_add(1, Ordering::Relaxed)
        })
    };
    let (large, small) = (looks_up(SMALL + 1, 20), futures_util::future::join_all((0..JOBS).map(|_| looks_up(1, 1))));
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
        move |wanted: &dyn Cancellation| {
            while wanted.is_wanted() {
                thread::sleep(Duration::from_millis(1));
            }
            stopped.fetch_add(1, Ordering::Relaxed);
        }
    };
    let late = Instant::now() + Duration::from_millis(20);
    assert_eq!(tokenizers.run(load("a", 1 << 20), late, endless(&stopped)).await, Err(JobError::TooLate));
    // this job waits for its turn, and gets it
    assert_eq!(tokenizers.run(load("a", 1 << 20), soon(), |_| 1).await, Ok(1));
    let gone = tokenizers.run(load("a", 1 << 20), soon(), endless(&stopped));
    assert!(tokio::time::timeout(Duration::from_millis(20), gone).await.is_err());
    assert_eq!(tokenizers.run(load("a", 1 << 20), soon(), |_| 2).await, Ok(2));
    assert_eq!(stopped.load(Ordering::Relaxed), 2);
    // a job that never started is forgotten, and one that exceeds the memory limit does not start
    let never = tokenizers.run(load("a", MEMORY_LIMIT), Instant::now(), |_| 3);
    assert!(matches!(never.await, Err(JobError::TooLate) | Ok(3)));
    let large = JobCost { memory: MEMORY_LIMIT + 1, ..load("a", 1) };
    assert_eq!(tokenizers.run(large, soon(), |_| ()).await, Err(JobError::TooLarge));
}
