//! Runs the program's own AMX instructions on a processor without AMX. `tiles.c` executes them in a signal handler.

use std::arch::x86_64::__cpuid_count;
use std::process::Command;

use serde_json::{Value, json};
use tempfile::TempDir;
use tests::{GOLDEN, golden};

use crate::support::assay::{command, golden_rows, jsonl};
use crate::support::golden::{committed_bits, numerics};
use crate::support::replica;

const SETUPS: [&[&str]; 3] =
    [&["--threads=1"], &["--threads=7", "--max-batch-tokens=128"], &["--threads=4", "--tensor-parallel=2"]];
/// Number of tile products in the self-test with which the program starts.
const PROBE_PRODUCTS: usize = 12;

/// A folder with the compiled `tiles.c`.
struct TileLibrary(TempDir);

impl TileLibrary {
    /// Returns None on a processor with AMX, which raises no signal. There, the other tests of bf16 run the instructions.
    fn compile() -> Option<Self> {
        const AMX_TILE: u32 = 1 << 24;
        if __cpuid_count(7, 0).edx & AMX_TILE != 0 {
            println!("SKIPPED: this processor executes AMX instructions itself");
            return None;
        }

        let folder = tempfile::tempdir().unwrap();
        std::fs::write(folder.path().join("tiles.c"), include_str!("tiles.c")).unwrap();
        let flags = ["-O3", "-march=native", "-shared", "-fPIC", "tiles.c", "-o", "tiles.so", "-lm"];
        assert!(Command::new("cc").args(flags).current_dir(&folder).status().unwrap().success());
        Some(Self(folder))
    }

    /// Checks that the scores of a golden checkpoint have the bits that were recorded on real AMX. Returns the log.
    fn check_bits(&self, name: &str, flags: &[&str], fault: Option<&str>) -> String {
        let input = self.0.path().join("input.jsonl");
        let rows = golden_rows(name).into_iter().map(|row| json!({"input_ids": row["input_ids"]}));
        std::fs::write(&input, jsonl(rows)).unwrap();

        let mut score = command(&["score", "--dtype=bf16", "--log=info"]);
        score.args(flags).arg("--model").arg(golden(name)).arg("--input").arg(input);
        score.env("LD_PRELOAD", self.0.path().join("tiles.so")).envs(fault.map(|fault| ("TILES_FAULT", fault)));
        let output = score.output().unwrap();
        let log = String::from_utf8(output.stderr).unwrap();
        assert!(output.status.success(), "{name} {flags:?}: {log}");

        let bits: Vec<_> = str::from_utf8(&output.stdout).unwrap().lines().map(score_bits).collect();
        assert_eq!(bits.join(" "), committed_bits()[name][&numerics(name, replica::cpu_bf16(), 1)], "{name} {flags:?}");
        log
    }
}

fn score_bits(line: &str) -> String {
    let score = serde_json::from_str::<Value>(line).unwrap()["scores"][0].as_f64().unwrap() as f32;
    format!("{:08x}", score.to_bits())
}

fn tile_products(log: &str) -> usize {
    log.lines().find_map(|line| line.strip_prefix("tile products: ")).unwrap().parse().unwrap()
}

#[test]
fn tile_instructions_give_the_golden_bits() {
    let Some(library) = TileLibrary::compile() else { return };

    for (index, name) in GOLDEN.iter().enumerate() {
        for flags in SETUPS.iter().cycle().skip(index).take(fuzz::by_depth(1, SETUPS.len())) {
            let log = library.check_bits(name, flags, None);
            assert!(log.contains("bf16 uses AMX") && tile_products(&log) > PROBE_PRODUCTS, "{name}: {log}");
        }
    }
}

#[test]
fn refused_or_faulty_amx_is_emulated_with_a_warning() {
    let Some(library) = TileLibrary::compile() else { return };

    for (fault, warning, products) in
        [("refusal", "Linux refuses AMX", 0), ("order", "failed the self-test", PROBE_PRODUCTS)]
    {
        let log = library.check_bits("gemma2-v5", &[], Some(fault));
        assert!(log.contains(warning), "{log}");
        assert_eq!(tile_products(&log), products, "{fault}");
    }
}
