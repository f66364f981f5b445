//! Tests of forming, using and ending NCCL communicators. Each rank is a thread with the fake GPU of its number.
#![allow(unsafe_code, reason = "operations take addresses in the memory of GPUs")]

use std::net::TcpListener;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Barrier};
use std::thread;
use std::time::{Duration, Instant};

use collective::{
    Activations, Collective, Dtype, Error, Nccl, RowFormat, RowSplit, Seat, Solo, Tcp, TcpGroup, threads,
};
use cuda::driver::{CudaContext, CudaDriver, CudaStream, DeviceMemory};

use super::fake::{Machine, inject_fault, machine_variable};
use crate::support::assay::wait_until;

const TEST_TIMEOUT: Duration = Duration::from_secs(30);
/// The variable with the path of the file that the fake writes: tests/gpu/fake/nccl.cpp.
const LOG_VARIABLE: &str = "FAKE_NCCL_LOG";
/// A row of one number.
const ONE_NUMBER: RowFormat = RowFormat { width: 1, dtype: Dtype::F32 };

/// The GPU of a rank.
struct RankGpu {
    context: Arc<CudaContext>,
    stream: Arc<CudaStream>,
}

/// Numbers of ids and communicators since the process started.
#[derive(Debug, PartialEq, Eq)]
struct NcclCounts {
    ids: usize,
    formed: usize,
    destroyed: usize,
    aborted: usize,
}

/// Runs `work` for each rank of a collective, and returns the results in rank order.
type Connection = fn(usize, &(dyn Fn(&dyn Collective) -> String + Sync)) -> Vec<String>;

// === impl RankGpu ===

impl RankGpu {
    /// Opens a GPU and makes it the current one of this thread.
    fn open(rank: usize) -> Self {
        let driver = CudaDriver::get().unwrap();
        driver.start().unwrap();
        let context = Arc::new(driver.open(rank).unwrap());
        Self { stream: Arc::new(context.new_stream(0).unwrap()), context }
    }

    fn upload(&self, numbers: &[f32]) -> DeviceMemory {
        let bytes: Vec<u8> = numbers.iter().flat_map(|number| number.to_le_bytes()).collect();
        let memory = self.context.allocate(bytes.len().max(1)).unwrap();
        // SAFETY: the memory is large enough, and the copy is done before the bytes are dropped
        unsafe { self.stream.copy_to_device(memory.address(), &bytes) }.unwrap();
        self.stream.synchronize().unwrap();
        memory
    }

    fn download(&self, memory: &DeviceMemory, count: usize) -> Vec<f32> {
        let mut bytes = vec![0; count * size_of::<f32>()];
        // SAFETY: the fake driver refuses a copy beyond the memory, and the copy is done before the bytes are read
        unsafe { self.stream.copy_to_host(&mut bytes, memory.address()) }.unwrap();
        self.stream.synchronize().unwrap();
        bytes.as_chunks().0.iter().map(|&number| f32::from_le_bytes(number)).collect()
    }

    /// Runs an operation that needs all ranks: each sends one number to each.
    fn exchange(&self, nccl: &Nccl) -> Result<(), Error> {
        let ranks = nccl.world_size();
        let [sent, received] = [1.0, 0.0].map(|number| self.upload(&vec![number; ranks]));
        // SAFETY: the buffers have the required size, and are freed after the stream has been waited for
        let result =
            unsafe { nccl.exchange(sent.address(), received.address(), RowSplit::new(ranks, ranks), ONE_NUMBER) };
        self.stream.synchronize().unwrap();
        result
    }
}

// === impl NcclCounts ===

impl NcclCounts {
    fn read() -> Self {
        let log = std::fs::read_to_string(machine_variable(LOG_VARIABLE)).unwrap_or_default();
        let count = |event| log.lines().filter(|line| *line == event).count();
        Self { ids: count("id"), formed: count("init"), destroyed: count("destroy"), aborted: count("abort") }
    }

    /// Returns the number of communicators that have not been freed.
    fn alive() -> usize {
        let Self { formed, destroyed, aborted, .. } = Self::read();
        formed - destroyed - aborted
    }
}

/// Runs the body of a test on a machine with five GPUs. The test fails if it leaves a communicator behind.
#[track_caller]
fn with_gpus(body: impl FnOnce()) {
    with_slow_aborts(0, body);
}

/// Does the same with an NCCL that takes this long for an abort.
#[track_caller]
fn with_slow_aborts(milliseconds: u32, body: impl FnOnce()) {
    let folder = tempfile::tempdir().unwrap();
    let machine = Machine::with_gpus(5).set("FAKE_NCCL_ABORTING", milliseconds);
    machine.set(LOG_VARIABLE, folder.path().join("log").display()).run(body);
}

fn form(control: &dyn Collective, timeout: Duration) -> Result<Nccl, Error> {
    Nccl::form(control, &RankGpu::open(control.rank()).stream, timeout)
}

/// Runs `work` for each item on a thread of its own.
fn in_parallel<I: Send, T: Send>(items: impl IntoIterator<Item = I>, work: impl Fn(I) -> T + Sync) -> Vec<T> {
    thread::scope(|scope| {
        let running: Vec<_> = items.into_iter().map(|item| scope.spawn(|| work(item))).collect();
        running.into_iter().map(|thread| thread.join().unwrap()).collect()
    })
}

const OVER_THREADS: Connection = |world_size, work| in_parallel(threads(world_size), |control| work(&control));

const OVER_TCP: Connection = |world_size, work| {
    let group = TcpGroup { id: 3, world_size, connect_timeout: TEST_TIMEOUT, read_timeout: TEST_TIMEOUT };
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    in_parallel(0..world_size, |rank| match rank {
        0 => work(&Tcp::lead(&listener, group).unwrap()),
        _ => work(&Tcp::follow(listener.local_addr().unwrap(), rank, group).unwrap()),
    })
};

// === forming ===

#[test]
fn ranks_form_over_threads_and_over_tcp_and_shut_down_regularly() {
    with_gpus(|| {
        let describe_rank = |control: &dyn Collective| {
            let nccl = form(control, TEST_TIMEOUT).unwrap();
            nccl.check().unwrap();
            format!("{} of {}", nccl.rank(), nccl.world_size())
        };

        for connection in [OVER_THREADS, OVER_TCP] {
            assert_eq!(connection(3, &describe_rank), ["0 of 3", "1 of 3", "2 of 3"]);
        }
        assert_eq!(describe_rank(&Solo), "0 of 1");
        assert_eq!(NcclCounts::read(), NcclCounts { ids: 3, formed: 7, destroyed: 7, aborted: 0 });
    });
}

#[test]
fn an_error_of_one_rank_ends_forming_for_all() {
    with_gpus(|| {
        let forming_error = |control: &dyn Collective| {
            let error = form(control, TEST_TIMEOUT).err().unwrap();
            assert!(control.broadcast(None, 2).is_err(), "the collective goes on");
            error.to_string()
        };

        // loading the library asks for its version too
        Nccl::available().unwrap();
        for (injected, expected) in [
            ("ncclGetVersion 1 2", "nccl: ncclGetVersion: error 2: an error of the fake NCCL"),
            ("version 1 23203", "nccl: form a communicator: this rank has NCCL 2.32.3, rank 0 has 2.28.0"),
            ("ncclCommInitRankConfig 1 2", "nccl: ncclCommInitRankConfig: error 2: an error of the fake NCCL"),
            ("ncclCommGetAsyncError 1 6", "nccl: form a communicator: error 6: an error of the fake NCCL"),
        ] {
            let start = Instant::now();
            // over TCP, rank 2 is only connected to rank 0
            for (connection, seen_by_last) in [(OVER_THREADS, 1), (OVER_TCP, 0)] {
                inject_fault(&format!("{injected} gpu1"));
                let [first, last] = [1, seen_by_last].map(|rank| format!("rank {rank} has left the collective"));
                assert_eq!(connection(3, &forming_error), [&first, expected, &last], "{injected}");
            }
            assert!(start.elapsed() < TEST_TIMEOUT, "{injected}");
            assert_eq!(NcclCounts::alive(), 0, "{injected}");
            if injected.starts_with("ncclGetVersion") {
                assert_eq!(NcclCounts::read().ids, 0, "a thread of NCCL would wait for the ranks of an id forever");
            }
        }
    });
}

#[test]
fn forming_times_out_if_a_rank_does_not_join() {
    with_gpus(|| {
        inject_fault("join 1 1");
        let start = Instant::now();
        let timeout = Duration::from_millis(150);
        let errors = OVER_THREADS(2, &|control| form(control, timeout).err().unwrap().to_string());

        assert!((timeout..TEST_TIMEOUT).contains(&start.elapsed()));
        let timeout_error = "nccl: form a communicator: timeout: the other ranks did not join within 150ms";
        let (timeouts, others): (Vec<_>, Vec<_>) = errors.iter().partition(|error| *error == timeout_error);
        assert!(
            !timeouts.is_empty() && others.iter().all(|error| error.ends_with("left the collective")),
            "{errors:?}"
        );
        assert_eq!(NcclCounts::read(), NcclCounts { ids: 1, formed: 2, destroyed: 0, aborted: 2 });
    });
}

// === operations ===

/// Adds equally long slices in order, as the norm kernel does.
fn add_up<'a>(slices: impl Iterator<Item = &'a [f32]>) -> Vec<f32> {
    let add = |sum: Vec<f32>, slice: Vec<f32>| sum.iter().zip(slice).map(|(sum, part)| sum + part).collect();
    slices.map(<[f32]>::to_vec).reduce(add).unwrap_or_default()
}

#[test]
fn exchange_sum_and_gather_are_an_all_reduce_in_rank_order() {
    const WIDTH: usize = 5;
    const ROW: RowFormat = RowFormat { width: WIDTH, dtype: Dtype::F32 };
    with_gpus(|| {
        for (ranks, rows) in [(1, 3), (2, 1), (2, 4), (2, 7), (3, 2), (3, 3), (3, 8), (4, 9), (5, 0), (5, 12)] {
            // large numbers with both signs, so that another order of additions gives other bits
            let number = |rank: usize, i: usize| ((i * 31 + rank * 17) as f32).sin() * 10f32.powi((rank * 3) as i32);
            let part = |rank| (0..rows * WIDTH).map(|i| number(rank, i)).collect();
            let parts: Vec<Vec<f32>> = (0..ranks).map(part).collect();

            let sums = in_parallel(threads(ranks), |control| {
                let rank = control.rank();
                let split = RowSplit::new(rows, ranks);
                let gpu = RankGpu::open(rank);
                let own_len = split.range(rank).len() * WIDTH;
                let nccl = Nccl::form(&control, &gpu.stream, TEST_TIMEOUT).unwrap();

                let part = gpu.upload(&parts[rank]);
                let received = gpu.upload(&vec![0.0; ranks * own_len]);
                // SAFETY: the buffers have the required size, and only the stream uses them
                unsafe { nccl.exchange(part.address(), received.address(), split, ROW) }.unwrap();

                let slice = gpu.upload(&add_up(gpu.download(&received, ranks * own_len).chunks_exact(own_len.max(1))));
                let gathered = gpu.upload(&vec![0.0; rows * WIDTH]);
                // SAFETY: as above
                unsafe { nccl.all_gather(slice.address(), gathered.address(), split, ROW) }.unwrap();
                gpu.download(&gathered, rows * WIDTH)
            });

            let expected = add_up(parts.iter().map(Vec::as_slice));
            assert_eq!(sums, vec![expected; ranks], "{rows} rows over {ranks} ranks");
        }
    });
}

#[test]
fn rows_for_another_number_of_ranks_are_refused() {
    with_gpus(|| {
        let nccl = form(&Solo, TEST_TIMEOUT).unwrap();
        let split = RowSplit::new(4, 2);
        // SAFETY: nothing is read or written
        let errors = unsafe { [nccl.exchange(0, 0, split, ONE_NUMBER), nccl.all_gather(0, 0, split, ONE_NUMBER)] };

        let expected = ["exchange", "all-gather"]
            .map(|operation| format!("nccl: {operation}: rows are split over 2 ranks, and there are 1"));
        assert_eq!(errors.map(|error| error.unwrap_err().to_string()), expected);
        nccl.check().unwrap();
    });
}

// === shutdown ===

/// Forms a communicator of two ranks and runs `work` on rank 0. Rank 1 shuts down without an operation.
fn with_idle_peer(timeout: Duration, work: impl Fn(&RankGpu, &Nccl) + Sync) {
    in_parallel(threads(2), |control| {
        let gpu = RankGpu::open(control.rank());
        let nccl = Nccl::form(&control, &gpu.stream, timeout).unwrap();
        if nccl.rank() == 0 {
            work(&gpu, &nccl);
            assert!(matches!(nccl.check(), Err(Error::RankLeft { rank: 0 })));
            assert!(matches!(gpu.exchange(&nccl), Err(Error::RankLeft { rank: 0 })));
            nccl.abort();
        }
    });
    assert_eq!(NcclCounts::read(), NcclCounts { ids: 1, formed: 2, destroyed: 1, aborted: 1 });
}

#[test]
fn an_abort_frees_a_rank_that_waits_for_another() {
    with_gpus(|| {
        with_idle_peer(TEST_TIMEOUT, |gpu, nccl| {
            thread::scope(|scope| {
                let waiting = scope.spawn(|| gpu.exchange(nccl));
                thread::sleep(Duration::from_millis(50));
                nccl.abort();
                assert!(matches!(waiting.join().unwrap(), Err(Error::RankLeft { rank: 0 })));
            });
        });
    });
}

/// NCCL may use the buffers of an operation until the abort is complete.
#[test]
fn an_operation_fails_only_after_a_slow_abort_is_complete() {
    with_slow_aborts(200, || {
        with_idle_peer(TEST_TIMEOUT, |gpu, nccl| {
            thread::scope(|scope| {
                scope.spawn(|| nccl.abort());
                assert!(gpu.exchange(nccl).is_err());
                assert_eq!(NcclCounts::read().aborted, 1);
            });
        });
    });
}

/// Other tests rely on both: transfers that hang, and the report of communicators that could deadlock.
#[test]
fn the_fake_hangs_on_request_and_reports_two_communicators_on_one_gpu() {
    const COMPLAINT: &str = "two communicators have unfinished work on GPU 0";
    Machine::with_gpus(1).set("FAKE_NCCL_HANG", 1).allow_report(COMPLAINT).run(|| {
        let report = || std::fs::read_to_string(machine_variable("FAKE_CUDA_REPORT")).unwrap_or_default();
        let gpus = [0, 0].map(RankGpu::open);
        let number = gpus[0].upload(&[1.0]);
        let start_gather = |gpu: &RankGpu| {
            let nccl = Nccl::form(&Solo, &gpu.stream, TEST_TIMEOUT).unwrap();
            // SAFETY: the only slice is at its place, and the driver waits for the stream before it frees it
            unsafe { nccl.all_gather(number.address(), number.address(), RowSplit::new(1, 1), ONE_NUMBER) }.unwrap();
            nccl
        };

        let first = start_gather(&gpus[0]);
        thread::sleep(Duration::from_millis(50));
        assert_eq!(report(), "");
        let second = start_gather(&gpus[1]);
        assert_eq!(report().trim(), COMPLAINT);

        for nccl in [first, second] {
            nccl.abort();
        }
    });
}

#[test]
fn an_operation_times_out_if_a_rank_does_not_join() {
    with_gpus(|| {
        with_idle_peer(Duration::from_secs(2), |gpu, nccl| {
            let expected = "nccl: exchange: timeout: the other ranks did not join within 2s";
            assert_eq!(gpu.exchange(nccl).unwrap_err().to_string(), expected);
        });
    });
}

#[test]
fn a_communicator_is_aborted_if_its_shutdown_fails() {
    with_gpus(|| {
        inject_fault("ncclCommFinalize 1 3");
        drop(form(&Solo, TEST_TIMEOUT).unwrap());
        assert_eq!(NcclCounts::read(), NcclCounts { ids: 1, formed: 1, destroyed: 0, aborted: 1 });
    });
}

// === seats ===

fn two_seats() -> [Seat; 2] {
    let seats = [Seat::new(0, 2), Seat::new(1, 2)];
    start_epoch(&seats);
    seats
}

fn start_epoch(seats: &[Seat]) {
    for (seat, collective) in seats.iter().zip(threads(2)) {
        seat.join(Arc::new(collective));
    }
}

fn communicator(seat: &Seat) -> Result<Arc<Nccl>, Error> {
    seat.nccl(&RankGpu::open(seat.rank()).stream, None)
}

fn communicators(seats: &[Seat]) -> Vec<Arc<Nccl>> {
    in_parallel(seats, |seat| communicator(seat).unwrap())
}

#[test]
fn a_seat_forms_once_for_each_collective() {
    with_gpus(|| {
        let seats = two_seats();
        for epoch in 1..=3 {
            let [first, second] = [communicators(&seats), communicators(&seats)];
            assert!(first.iter().zip(&second).all(|(first, second)| Arc::ptr_eq(first, second)));
            assert_eq!((NcclCounts::read().ids, NcclCounts::alive()), (epoch, 2));
            if epoch == 2 {
                seats.iter().for_each(Seat::leave);
                assert!(matches!(communicator(&seats[1]), Err(Error::RankLeft { rank: 1 })));
            }
            start_epoch(&seats);
            // the old communicator returns errors only
            assert!(first.iter().all(|nccl| matches!(nccl.check(), Err(Error::RankLeft { .. }))));
        }
        assert_eq!(NcclCounts::read(), NcclCounts { ids: 3, formed: 6, destroyed: 0, aborted: 6 });
    });
}

#[test]
fn leaving_a_seat_cancels_forming() {
    with_gpus(|| {
        // rank 1 does not come, or both come but NCCL never completes
        for (joining_ranks, by_next_epoch) in [(1, false), (2, false), (2, true)] {
            inject_fault("join 1 1");
            let seats = two_seats();
            thread::scope(|scope| {
                let forming = scope.spawn(|| in_parallel(&seats[..joining_ranks], communicator));
                match joining_ranks {
                    1 => thread::sleep(Duration::from_millis(100)),
                    _ => wait_until("both ranks have begun to form", TEST_TIMEOUT, || NcclCounts::alive() == 2),
                }

                let start = Instant::now();
                if by_next_epoch {
                    start_epoch(&seats);
                } else {
                    seats.iter().for_each(Seat::leave);
                }
                assert!(forming.join().unwrap().iter().all(|formed| matches!(formed, Err(Error::RankLeft { .. }))));
                assert!(start.elapsed() < TEST_TIMEOUT / 2, "{:?}", start.elapsed());
            });
            assert_eq!(NcclCounts::alive(), 0);
            if by_next_epoch {
                communicators(&seats);
            }
        }
    });
}

/// A collective of one rank that pauses between two barriers in the last broadcast of forming. It ignores an abort.
struct SlowSolo(Barrier);

impl Collective for SlowSolo {
    fn rank(&self) -> usize {
        0
    }

    fn world_size(&self) -> usize {
        1
    }

    fn all_reduce(&self, _: &mut Activations) -> Result<(), Error> {
        Ok(())
    }

    fn broadcast(&self, numbers: Option<Vec<f32>>, root: usize) -> Result<Vec<f32>, Error> {
        if NcclCounts::alive() == 1 {
            self.0.wait();
            self.0.wait();
        }
        Solo.broadcast(numbers, root)
    }

    fn abort(&self) {}
}

#[test]
fn leaving_a_seat_does_not_wait_for_forming() {
    with_gpus(|| {
        let seat = Seat::new(0, 1);
        let slow = Arc::new(SlowSolo(Barrier::new(2)));
        seat.join(Arc::clone(&slow) as Arc<dyn Collective>);

        thread::scope(|scope| {
            let forming = scope.spawn(|| communicator(&seat));
            slow.0.wait();
            seat.leave();
            slow.0.wait();
            assert!(matches!(forming.join().unwrap(), Err(Error::RankLeft { rank: 0 })));
        });
        assert_eq!(NcclCounts::read(), NcclCounts { ids: 1, formed: 1, destroyed: 0, aborted: 1 });
    });
}

#[test]
fn an_error_of_forming_ends_the_collective_of_all_seats() {
    with_gpus(|| {
        let seats = two_seats();
        Nccl::available().unwrap();
        inject_fault("ncclGetVersion 1 2 gpu1");

        let formed = in_parallel(&seats, communicator);
        assert!(matches!(formed[..], [Err(Error::RankLeft { rank: 1 }), Err(Error::Nccl { .. })]));
        assert!(seats[1].all_reduce(&mut Activations::default()).is_err());

        start_epoch(&seats);
        communicators(&seats);
    });
}

#[test]
fn seats_that_are_taken_and_left_at_any_time_leak_nothing() {
    with_slow_aborts(3, || {
        let seats = two_seats();
        let is_stopped = AtomicBool::new(false);
        let compute = |seat: &Seat| {
            let gpu = RankGpu::open(seat.rank());
            while !is_stopped.load(Ordering::SeqCst) {
                let _ = seat.nccl(&gpu.stream, None).and_then(|nccl| gpu.exchange(&nccl));
                thread::yield_now();
            }
        };

        thread::scope(|scope| {
            scope.spawn(|| in_parallel(&seats, compute));
            let start = Instant::now();
            // a slow machine completes fewer rounds
            let is_enough =
                |round| start.elapsed() > TEST_TIMEOUT / 2 || (round >= 200 && NcclCounts::read().formed >= 20);
            for round in (0..).take_while(|&round| !is_enough(round)) {
                thread::sleep(Duration::from_micros(round * 37 % 6000));
                match round % 3 {
                    0 => seats.iter().for_each(Seat::leave),
                    1 => seats[round as usize % 2].leave(),
                    _ => start_epoch(&seats),
                }
            }
            is_stopped.store(true, Ordering::SeqCst);
            seats.iter().for_each(Seat::leave);
        });

        assert!(NcclCounts::read().formed > 0);
        assert_eq!(NcclCounts::alive(), 0);
    });
}
