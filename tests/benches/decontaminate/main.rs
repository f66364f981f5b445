//! Measures the speed of searching training text for evaluation prompts: `make bench`.
//!
//! The text consists of random words with the lengths and frequencies of English. First, one thread searches it in
//! memory, with several numbers of evaluation prompts. Then the command does the same with files.
#![allow(
    clippy::expect_used,
    clippy::print_stdout,
    reason = "a benchmark prints its results and stops at the first error"
)]

use std::fs::{self, File};
use std::hint::black_box;
use std::io::{BufWriter, Write as _};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Instant;

use curate::{ContaminationRule, Prompts};
use fastrand::Rng;

/// A generator of random texts.
struct TextGenerator {
    random: Rng,
    vocabulary: Vec<String>,
}

/// Number of training texts in memory.
const TEXTS: usize = 100_000;
/// Words of a text.
const WORDS: std::ops::Range<usize> = 20..200;
/// One of this number of texts quotes an evaluation prompt.
const QUOTE_INTERVAL: usize = 50;
/// Number of copies of each text in the command's input.
const COPIES: usize = 10;

fn main() {
    let mut generator = TextGenerator::new();
    let prompts: Vec<String> = (0..100_000).map(|_| generator.text()).collect();
    let mut texts: Vec<String> = (0..TEXTS).map(|_| generator.text()).collect();
    for (number, text) in texts.iter_mut().enumerate().step_by(QUOTE_INTERVAL) {
        text.push_str(&prompts[number % 2_985]);
    }
    let bytes: usize = texts.iter().map(String::len).sum();

    println!("\n{:>18} {:>12} {:>12} {:>14}", "evaluation prompts", "indexed in s", "contaminated", "MB/s of a core");
    for count in [2_985, 30_000, 100_000] {
        let start = Instant::now();
        let index = Prompts::new(ContaminationRule::default(), &prompts[..count]);
        let index_seconds = start.elapsed().as_secs_f64();

        let mut searcher = index.searcher();
        let mut times: Vec<f64> = (0..3)
            .map(|_| {
                let start = Instant::now();
                black_box(texts.iter().filter(|text| searcher.search(text).is_some()).count());
                start.elapsed().as_secs_f64()
            })
            .collect();
        times.sort_by(f64::total_cmp);

        let found = texts.iter().filter(|text| searcher.search(text).is_some()).count();
        println!("{count:>18} {index_seconds:>12.2} {found:>12} {:>14.0}", bytes as f64 / times[1] / 1e6);
    }

    bench_command(&prompts, &texts);
}

/// Measures the release build of the command, which is in the same target folder, with 100,000 evaluation prompts.
fn bench_command(prompts: &[String], texts: &[String]) {
    let bench = std::env::current_exe().expect("a path");
    let binary = bench.ancestors().nth(2).expect("the target folder").join("assay");
    if !binary.exists() {
        println!("\n{} is not there: no measurement of the command", binary.display());
        return;
    }

    let folder = tempfile::tempdir().expect("a temporary folder");
    let path = |name: &str| folder.path().join(name);
    write_prompts(&path("evaluation.jsonl"), prompts.iter());
    write_prompts(&path("training.jsonl"), (0..COPIES).flat_map(|_| texts));
    let bytes = fs::metadata(path("training.jsonl")).expect("just written").len();

    let start = Instant::now();
    let status = Command::new(binary)
        .args([Path::new("decontaminate"), &path("training.jsonl"), Path::new("--against"), &path("evaluation.jsonl")])
        .args([Path::new("--output"), &path("output")])
        .stdout(Stdio::null())
        .status();
    assert!(status.expect("the command runs").success());
    let seconds = start.elapsed().as_secs_f64();

    let rows = COPIES * texts.len();
    let size = bytes / 1_000_000;
    println!("\nassay decontaminate, {rows} prompts of {size} MB against {}: {seconds:.1} s", prompts.len());
}

fn write_prompts<'a>(path: &Path, mut prompts: impl Iterator<Item = &'a String>) {
    let mut file = BufWriter::new(File::create(path).expect("a writable folder"));
    let written = prompts.try_for_each(|text| writeln!(file, "{{\"prompt\":\"{text}\"}}"));
    written.and_then(|()| file.flush()).expect("room for the data");
}

// === impl TextGenerator ===

impl TextGenerator {
    fn new() -> Self {
        let mut random = Rng::with_seed(1);
        let mut word = |_| (0..random.usize(1..4) + random.usize(0..7)).map(|_| random.lowercase()).collect();
        Self { vocabulary: (0..30_000).map(&mut word).collect(), random: Rng::with_seed(2) }
    }

    /// Returns a text in which some words are frequent and some end a sentence.
    fn text(&mut self) -> String {
        let mut text = String::new();
        for _ in 0..self.random.usize(WORDS) {
            let rank = (self.vocabulary.len() as f64).powf(self.random.f64()) as usize;
            text.push_str(&self.vocabulary[rank.min(self.vocabulary.len() - 1)]);
            text.push_str(if self.random.u8(..) < 25 { ". " } else { " " });
        }
        text
    }
}
