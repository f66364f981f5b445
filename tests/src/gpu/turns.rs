//! Tests that loading and unloading take turns with the steps of several ranks. The fake driver reports calls that wait
//! for a GPU while a communicator has work on it.

use std::sync::Arc;

use collective::{NcclOnly, Ticket};
use cuda::driver::CudaDriver;
use model::{Compute, Device, Dtype};

use super::fake::{Machine, machine_variable};
use super::{RankPair, compute, sequences};
use crate::support::replica::{self, LocalReplica};

fn load(name: &str, gpus: [usize; 2]) -> LocalReplica {
    let gpus = gpus.map(|gpu| Compute { step_tokens: 256, ..compute(Device::Cuda(gpu), Dtype::Bf16) });
    replica::load_with(name, 2, gpus.into())
}

#[test]
fn a_model_is_loaded_and_unloaded_beside_a_saturated_replica() {
    load_beside_a_saturated_replica([0, 1]);
}

fn load_beside_a_saturated_replica(gpus: [usize; 2]) {
    Machine::with_gpus(4).run(|| {
        let serving = load("qwen3", [0, 1]);
        let step = replica::step(&[Arc::from(&sequences("qwen3", 1)[0][..8])]);
        let expected = serving.run(step.clone()).unwrap();

        // the other model has matrices of other shapes, so algorithms are tried too
        let loading = std::thread::spawn(move || drop(load("qwen3_5", gpus)));
        let mut in_flight = serving.submit(step.clone());
        while !loading.is_finished() {
            let next = serving.submit(step.clone());
            assert_eq!(serving.collect(in_flight).unwrap(), expected);
            in_flight = next;
        }
        assert_eq!(serving.collect(in_flight).unwrap(), expected);
        loading.join().unwrap();
    });
}

#[test]
fn the_fake_driver_reports_a_rank_that_runs_ahead_and_a_load_without_a_turn() {
    const COMPLAINT: &str = "a communicator has work on GPU 0";
    const AHEAD: &str = "launches past an operation";

    Machine::with_gpus(3).allow_report(COMPLAINT).allow_report(AHEAD).run(|| {
        let pair = RankPair::load("qwen3", [0, 1]);
        // The fake ignores this byte of an id. The ranks take each other for remote ones, and share no barrier.
        let mut ticket = Ticket::issue().unwrap();
        for (rank, seat) in pair.seats.iter().enumerate() {
            ticket.id[100] = rank as u8;
            seat.join(Arc::new(NcclOnly::new(rank, 2, ticket.clone())));
        }
        pair.good_step();

        // rank 0 waits for rank 1
        let first = pair.models[0].submit(&pair.batch).unwrap();
        let [context, idle_context] = [0, 2].map(|gpu| Arc::new(CudaDriver::get().unwrap().open(gpu).unwrap()));
        drop(idle_context.allocate_pinned(1).unwrap());
        let _memory = context.allocate(1).unwrap();
        pair.models[1].forward(&pair.batch).unwrap();
        first.wait().unwrap();

        let report = std::fs::read_to_string(machine_variable("FAKE_CUDA_REPORT")).unwrap();
        for line in [
            format!("cuMemHostAlloc: {COMPLAINT}"),
            format!("cuMemFreeHost: {COMPLAINT}"),
            format!("cuMemAlloc_v2: {COMPLAINT}"),
            format!("rank 0 {AHEAD}"),
        ] {
            assert!(report.contains(&line), "{line}: {report}");
        }
    });
}

mod full_depth {
    use super::*;

    /// Its twin for every change is `pinned_memory_waits_for_steps_on_other_gpus_also_within_a_load` in the crate
    /// `collective`.
    #[test]
    fn pinned_memory_waits_for_a_replica_on_other_gpus() {
        load_beside_a_saturated_replica([2, 3]);
    }
}
