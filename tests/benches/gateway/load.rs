//! Measures the gateway's CPU time for a conversation and the latency that it adds, with `assay bench`.

use std::process::{Command, Stdio};

use serde_json::Value;

use crate::process::{GatewayProcess, binary};

/// Flags for conversations of 300 token ids that are in the vocabulary.
pub(crate) const TOKEN_ID_FLAGS: &str = "--vocab 500 --tokens 300";

/// The gateway's CPU time under a load.
pub(crate) struct CpuCost {
    /// Microseconds for each conversation.
    pub(crate) micros_each: f64,
    conversations_per_second: f64,
}

/// Prints the CPU time of a conversation at the maximum rate.
pub(crate) fn bench_cpu(gateway: &GatewayProcess) {
    println!("\n{:<56} {:>9} {:>16}", "gateway CPU", "us each", "conversations/s");
    for (label, flags) in [
        ("300 token ids, 64 a call", format!("{TOKEN_ID_FLAGS} --batch 64 --concurrency 4")),
        ("8 token ids, 64 a call", "--vocab 500 --tokens 8 --batch 64 --concurrency 4".to_owned()),
        ("text of 300 words, 64 a call", "--text --tokens 300 --batch 64 --concurrency 4".to_owned()),
        ("300 token ids, over a stream, 256 open", format!("{TOKEN_ID_FLAGS} --stream --concurrency 256")),
        ("300 token ids, one a call, 64 calls open", format!("{TOKEN_ID_FLAGS} --concurrency 64")),
    ] {
        let CpuCost { micros_each, conversations_per_second } = measure_cpu(gateway, &flags);
        println!("{label:<56} {micros_each:>9.1} {conversations_per_second:>16.0}");
    }
}

/// Runs `assay bench` with these flags, and measures the gateway's CPU time.
pub(crate) fn measure_cpu(gateway: &GatewayProcess, flags: &str) -> CpuCost {
    let before = gateway.cpu_time();
    let report = run_load(gateway, &format!("{flags} --duration 6s --warmup 0s"));
    let micros_each = (gateway.cpu_time() - before).as_secs_f64() * 1e6 / report["conversations"].as_f64().unwrap();
    CpuCost { micros_each, conversations_per_second: report["conversations_per_second"].as_f64().unwrap() }
}

/// Prints the latency at 1,000 conversations per second, with a replica that responds immediately.
pub(crate) fn bench_latency(gateway: &GatewayProcess) {
    println!("\n{:<56} {:>9} {:>9} {:>9}", "added latency at 1,000 conversations/s, ms", "p50", "p99", "CPU");
    for (label, flags) in [
        ("300 token ids, over a stream", format!("{TOKEN_ID_FLAGS} --stream")),
        ("300 token ids, one a call", TOKEN_ID_FLAGS.to_owned()),
        ("300 token ids, 64 a call", format!("{TOKEN_ID_FLAGS} --batch 64")),
        ("text of 300 words, over a stream", "--text --tokens 300 --stream".to_owned()),
        ("groups of 8 responses of 100 words, over a stream", "--group 8 --tokens 100 --stream".to_owned()),
    ] {
        let before = gateway.cpu_time();
        let report = run_load(gateway, &format!("{flags} --rate 1000 --duration 10s --warmup 1s"));
        let share = (gateway.cpu_time() - before).as_secs_f64() / (report["seconds"].as_f64().unwrap() + 1.0);
        let millis = |quantile: &str| report["latency_seconds"][quantile].as_f64().unwrap() * 1e3;
        println!("{label:<56} {:>9.2} {:>9.2} {:>8.0}%", millis("p50"), millis("p99"), share * 100.0);
    }
}

/// Runs a load and returns its report.
fn run_load(gateway: &GatewayProcess, flags: &str) -> Value {
    let folder = tempfile::tempdir().unwrap();
    let json = folder.path().join("figures.json");
    let mut command = Command::new(binary());
    command.args(["bench", "--endpoint", &gateway.address]).args(flags.split(' ')).arg("--json").arg(&json);
    let output = command.stdin(Stdio::null()).output().unwrap();
    assert!(output.status.success(), "{flags}: {}", String::from_utf8_lossy(&output.stderr));
    serde_json::from_slice(&std::fs::read(json).unwrap()).unwrap()
}
