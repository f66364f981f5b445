//! Measures the speed and the memory of copying rows from a Parquet file to one with scores, with a scorer that takes
//! no time: `make bench`.
//!
//! There are a million pairs of 1 kB. One thread reads them, and another parses them and writes them with their scores,
//! in a separate process.
#![allow(
    clippy::expect_used,
    clippy::print_stdout,
    reason = "a benchmark prints its results and stops at the first error"
)]

use std::env;
use std::fs;
use std::iter;
use std::path::Path;
use std::process::Command;
use std::sync::mpsc::sync_channel;
use std::thread;
use std::time::Instant;

use fastrand::Rng;
use records::{Columns, Comparison, Rows, Unparsed, Writer};
use serde_json::json;

const ROWS: usize = 1_000_000;
/// Length of a prompt or a response.
const TEXT_LENGTH: usize = 300;
/// Number of rows that are passed between the threads at once.
const BATCH_ROWS: usize = 256;
/// The first argument of the measured process.
const MEASURE_ARGUMENT: &str = "measured";

fn main() {
    let arguments: Vec<String> = env::args().collect();
    if let [_, first, input, output] = arguments.as_slice()
        && first == MEASURE_ARGUMENT
    {
        return measure(Path::new(input), Path::new(output));
    }

    let folder = tempfile::tempdir().expect("a temporary folder");
    let input = folder.path().join("pairs.parquet");
    write_pairs(&input);

    println!("\n{:>16} {:>10} {:>10} {:>12}", "written to", "rows/s", "MB/s", "peak in MB");
    for output in ["scores.jsonl", "scores.jsonl.zst", "scores.parquet"] {
        let program = env::current_exe().expect("a path");
        let output = folder.path().join(output);
        let status = Command::new(program).args([Path::new(MEASURE_ARGUMENT), &input, &output]).status();
        assert!(status.expect("this program runs").success());
        fs::remove_file(output).expect("it was written");
    }
}

/// Writes pairs of random letters, which are as hard to compress as text.
fn write_pairs(path: &Path) {
    let mut random = Rng::with_seed(1);
    let mut text =
        || (0..TEXT_LENGTH).map(|_| if random.u8(..) < 45 { ' ' } else { random.lowercase() }).collect::<String>();
    let texts: Vec<String> = (0..10_000).map(|_| text()).collect();

    let mut writer = Writer::create(path).expect("a writable folder");
    for id in 0..ROWS {
        let [prompt, chosen, rejected] = [1, 7, 31].map(|step| &texts[id * step % texts.len()]);
        let turn = |role: &str, content: &String| json!({"role": role, "content": content});
        let [chosen, rejected] = [chosen, rejected].map(|response| [turn("user", prompt), turn("assistant", response)]);
        let row = json!({"id": id, "chosen": chosen, "rejected": rejected});
        writer.write_line(&row.to_string()).expect("room for the data");
    }
    writer.finish().expect("room for the data");
}

fn measure(input: &Path, output: &Path) {
    let start = Instant::now();
    let (sender, batches) = sync_channel::<Vec<Unparsed>>(1);
    let mut rows = Rows::open(input).expect("a file with rows");
    let reader = thread::spawn(move || {
        loop {
            let next = || rows.next_unparsed().map(|row| row.expect("a sound file"));
            let batch: Vec<_> = iter::from_fn(next).take(BATCH_ROWS).collect();
            if batch.is_empty() {
                return;
            }
            sender.send(batch).expect("somebody writes");
        }
    });

    let mut writer = Writer::create(output).expect("a writable folder");
    let mut bytes = 0;
    for row in batches.into_iter().flatten() {
        let row = row.parse().expect("a sound row");
        let pair = Comparison::from_row(&row, &Columns::default()).expect("a pair");
        let lengths = pair.responses.iter().flatten().map(|turn| turn.bytes());
        bytes += row.text().len();
        let scores = json!(lengths.collect::<Vec<_>>());
        writer.write_line(&row.with_columns(&[("scores", scores)])).expect("room for the data");
    }
    reader.join().expect("all rows are read");
    writer.finish().expect("room for the data");

    let seconds = start.elapsed().as_secs_f64();
    let name = output.file_name().expect("a name").display();
    println!(
        "{:>16} {:>10.0} {:>10.0} {:>12}",
        name,
        ROWS as f64 / seconds,
        bytes as f64 / seconds / 1e6,
        peak_memory()
    );
}

/// Returns the process's peak memory in MB; 0 if the system does not report it.
fn peak_memory() -> u64 {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap_or_default();
    line.trim().trim_end_matches(" kB").parse::<u64>().unwrap_or_default() / 1000
}
