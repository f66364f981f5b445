//! Tests the order of turns. Each test has its own GPUs, because the requests belong to the process.

use std::time::Duration;

use super::*;

fn wait_for_requests(gpu: usize, count: usize) {
    while requests().values().filter(|request| request.gpus.contains(&gpu)).count() < count {
        thread::sleep(Duration::from_millis(1));
    }
}

#[test]
fn a_load_waits_for_earlier_steps_and_precedes_later_ones() {
    let order = Mutex::new(Vec::new());
    let record = |name| order.lock().unwrap().push(name);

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
    assert_eq!(*order.lock().unwrap(), ["load on another GPU", "load", "later step"]);
}
