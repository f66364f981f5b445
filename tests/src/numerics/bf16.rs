//! Tests `--dtype bf16` on the CPU through the command, with Gemma-2.

use serde_json::{Value, json};
use tests::golden;

use crate::support::assay::{golden_rows, jsonl, messages, score, token_ids};
use crate::support::golden::{committed_bits, numerics};
use crate::support::replica;

const MODEL: &str = "gemma2-v5";
const BF16: &str = "--dtype=bf16";

#[test]
fn threads_ranks_small_steps_and_the_disk_keep_the_bits_of_amx() {
    let expected = &committed_bits()[MODEL][&numerics(MODEL, replica::cpu_bf16(), 1)];
    let input = messages(&golden_rows(MODEL));

    for flag in
        ["--threads=1", "--threads=32", "--tensor-parallel=4", "--max-batch-tokens=64", "--weights-memory=400kB"]
    {
        let scored = score(&golden(MODEL), &[BF16, flag], &input);
        let bits: Vec<_> = scored.all_scores().iter().map(|score| format!("{:08x}", score.to_bits())).collect();
        assert_eq!(&bits.join(" "), expected, "{flag}");

        let log = &scored.call.stderr;
        assert_eq!(log.contains("from disk; expect about"), flag.starts_with("--weights"), "{log}");
        assert_eq!(log.matches("bf16 is emulated").count(), usize::from(model::check_amx().is_err()), "{log}");
    }
}

#[test]
fn a_step_score_has_the_bits_of_the_conversation_up_to_that_step() {
    let ids: Vec<_> = token_ids(&golden_rows(MODEL)[0]).into_iter().cycle().take(500).collect();
    let ends = [1, 31, 256, 257, 500];
    let row = json!({"input_ids": ids, "step_positions": ends});
    let stepped = score(&golden(MODEL), &[BF16], jsonl([row])).lines;

    for (step, end) in ends.into_iter().enumerate() {
        let alone = score(&golden(MODEL), &[BF16], jsonl([json!({"input_ids": ids[..end]})])).lines;
        assert_ne!(alone[0]["scores"][0], Value::Null, "{alone:?}");
        assert_eq!(stepped[0]["steps"][0][step], alone[0]["scores"][0], "{end} tokens");
    }
}
