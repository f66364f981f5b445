//! Tests the order of turns. The tests run one at a time, because the requests belong to the process.

use std::time::Duration;

use super::*;

static ONE_TEST: Mutex<()> = Mutex::new(());

fn wait_for_requests(gpu: usize, count: usize) {
    while REQUESTS.lock().values().filter(|request| request.gpus.contains(&gpu)).count() < count {
        thread::sleep(Duration::from_millis(1));
    }
}

#[test]
fn a_load_waits_for_earlier_steps_and_precedes_later_ones() {
    let _alone = ONE_TEST.lock();
    let order = Mutex::new(Vec::new());
    let record = |name| order.lock().push(name);

    thread::scope(|scope| {
        let _steps = [GpuTurn::for_step(&[10, 11]), GpuTurn::for_step(&[10, 11])];
        scope.spawn(|| {
            let _turn = GpuTurn::for_loading(&[11]);
            let _nested = GpuTurn::for_loading(&[11]);
            record("load");
        });
        wait_for_requests(11, 3);

        scope.spawn(|| {
            let _turn = GpuTurn::for_step(&[10, 11]);
            record("later step");
        });
        wait_for_requests(11, 4);

        let _elsewhere = GpuTurn::for_loading(&[12]);
        record("load on another GPU");
    });
    assert_eq!(*order.lock(), ["load on another GPU", "load", "later step"]);
}

#[test]
fn pinned_memory_waits_for_steps_on_other_gpus_also_within_a_load() {
    let _alone = ONE_TEST.lock();
    let order = Mutex::new(Vec::new());
    let record = |name| order.lock().push(name);

    thread::scope(|scope| {
        let _running = GpuTurn::for_step(&[20, 21]);
        scope.spawn(|| {
            let _load = GpuTurn::for_loading(&[22]);
            wait_for_requests(22, 2);
            let _turn = GpuTurn::for_pinned_memory();
            record("pinned memory");
        });
        wait_for_requests(22, 1);

        scope.spawn(|| {
            let _turn = GpuTurn::for_step(&[22, 23]);
            record("step behind the load");
        });
        while REQUESTS.lock().len() < 4 && order.lock().is_empty() {
            thread::sleep(Duration::from_millis(1));
        }

        let _single_rank = GpuTurn::for_step(&[]);
        record("running steps");
    });
    assert_eq!(*order.lock(), ["running steps", "pinned memory", "step behind the load"]);
}
