//! Tests how often and in which order a start reads the weights.

use std::collections::HashMap;
use std::fs;
use std::process::{Command, Stdio};

use serde_json::json;

use crate::support::assay::{command, wait_until};
use crate::support::folder::{ModelFolder, WEIGHTS};
use crate::support::prefix_pool::{WAIT_TIMEOUT, models};
use crate::support::process::read_bytes;
use crate::support::up::UpServer;

/// A library that prints the descriptor, the offset and the length of each large read. A read of more than the hash's 128 KiB
/// waits, as one of a mounted bucket does.
const READ_LOGGER: &str = r#"
#include <stdio.h>
#include <sys/syscall.h>
#include <unistd.h>
ssize_t pread64(int fd, void *to, size_t length, off_t offset) {
    if (length >= 1 << 16) dprintf(2, "read %d %ld %zu\n", fd, offset, length);
    if (length > 1 << 17) usleep(50000);
    return syscall(SYS_pread64, fd, to, length, offset);
}"#;

/// Returns a model with 44 MB of weights, most of them in nine matrices.
fn large_model() -> ModelFolder {
    const FACTOR: usize = 96;
    let model = ModelFolder::copy_golden("qwen3").edit_tensors(WEIGHTS, |tensors| {
        for (name, tensor) in tensors.iter_mut().filter(|(name, _)| name.contains(".mlp.")) {
            tensor.shape[usize::from(name.contains("down_proj"))] *= FACTOR;
            tensor.data = tensor.data.repeat(FACTOR);
        }
    });
    model.set("config.json", &json!({"intermediate_size": 192 * FACTOR}))
}

/// Returns that model with [`READ_LOGGER`] in its folder, as logger.so.
fn model_in_a_bucket() -> ModelFolder {
    let model = large_model().write("logger.c", READ_LOGGER);
    let mut compiler = Command::new("cc");
    compiler.args(["-shared", "-fPIC", "logger.c", "-o", "logger.so"]).current_dir(model.path());
    assert!(compiler.status().unwrap().success());
    model
}

#[test]
fn four_replicas_read_weights_on_tmpfs_twice() {
    let model = large_model();
    let folder = tempfile::tempdir_in("/dev/shm").unwrap();
    for file in fs::read_dir(model.path()).unwrap().map(Result::unwrap) {
        fs::copy(file.path(), folder.path().join(file.file_name())).unwrap();
    }
    // the hash of a file that has just been written is not kept
    std::thread::sleep(std::time::Duration::from_millis(200));

    let flags = ["--replicas", "4", "--tensor-parallel", "2", "--max-batch-tokens", "256"];
    let server = UpServer::start(folder.path(), &flags);

    let passes = read_bytes(server.child.id()) as f64 / folder.path().join(WEIGHTS).metadata().unwrap().len() as f64;
    assert!((1.9..2.2).contains(&passes), "{passes}");
}

/// A mounted bucket starts a new request when a descriptor goes back.
#[test]
fn descriptors_go_back_only_between_matrices() {
    let model = model_in_a_bucket();
    let mut score = command(&["score", "--model", model.path_str(), "--threads", "4", "--max-batch-tokens", "256"]);
    let output = score.env("LD_PRELOAD", model.path().join("logger.so")).stdin(Stdio::null()).output().unwrap();
    let log = String::from_utf8_lossy(&output.stderr);

    let mut ends = HashMap::new();
    let mut jumps = 0;
    let mut read_bytes = 0;
    for line in log.lines().filter_map(|line| line.strip_prefix("read ")) {
        let numbers: Vec<u64> = line.split(' ').map(|number| number.parse().unwrap()).collect();
        let [descriptor, offset, length] = numbers.try_into().unwrap();
        jumps += usize::from(ends.insert(descriptor, offset + length).is_some_and(|end| end > offset + (1 << 20)));
        read_bytes += length;
    }
    assert!(read_bytes > 80_000_000 && jumps <= 15, "{jumps} jumps in {read_bytes} bytes: {log}");
}

#[test]
fn a_sleep_cancels_the_load_of_a_wake_and_waits_for_its_end() {
    let model = model_in_a_bucket();
    let mut up = UpServer::command(model.path(), &["--max-batch-tokens", "256"]);
    up.env("LD_PRELOAD", model.path().join("logger.so"));
    let server = UpServer::from_command(up);
    let pid = server.child.id();
    let has_rank = || {
        let threads = fs::read_dir(format!("/proc/{pid}/task")).unwrap().flatten();
        threads.flat_map(|thread| fs::read_to_string(thread.path().join("comm"))).any(|name| name == "rank-0\n")
    };

    models(&server, &["sleep"]);
    let before = read_bytes(pid);
    let waking = command(&["models", "wake", "--endpoint", &server.endpoint]).spawn().unwrap();
    wait_until("the load has begun", WAIT_TIMEOUT, || has_rank() && read_bytes(pid) > before + (1 << 20));
    models(&server, &["sleep"]);

    assert!(!has_rank());
    let passes = (read_bytes(pid) - before) as f64 / model.path().join(WEIGHTS).metadata().unwrap().len() as f64;
    assert!(passes < 0.9, "{passes}");
    waking.wait_with_output().unwrap();
    models(&server, &["wake"]);
}

#[test]
fn a_sleep_on_cpus_gives_the_memory_of_the_weights_back() {
    let model = large_model();
    let server = UpServer::start(model.path(), &["--max-batch-tokens", "256"]);
    let weight_bytes = model.path().join(WEIGHTS).metadata().unwrap().len() as usize;

    for cycle in 0..4 {
        let awake = server.resident_memory();
        models(&server, &["sleep"]);
        let asleep = server.resident_memory();
        assert!(asleep + weight_bytes * 3 / 4 < awake, "cycle {cycle}: {asleep} of {awake} bytes stay");
        models(&server, &["wake"]);
    }
}
