//! Tests that docs/guide/gpu.md shows the real output.

use std::path::Path;

use clap::Parser as _;
use serde_json::json;

use super::*;
use crate::commands::{Args, Command};

#[test]
fn the_documented_example_matches_the_output() {
    let page = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/guide/gpu.md");
    let page = std::fs::read_to_string(page).unwrap();
    let call = page.split("```sh\n").nth(1).unwrap().split("```").next().unwrap().replace('\\', "");

    let Command::Plan(args) = Args::try_parse_from(call.split_whitespace()).unwrap().command else { unreachable!() };
    let output = build_report(&args).unwrap().text();
    assert!(page.contains(&output), "{output}");
}

#[test]
fn the_prefix_cache_decides_the_longest_conversation() {
    let report = |flags: &[&str]| {
        let call = ["assay", "plan", "--model", "Skywork-Reward-V2-Llama-3.1-8B", "--gpu", "h100"];
        let call = [&call[..], &["--prompt-tokens", "100000"], flags].concat();
        let Command::Plan(args) = Args::try_parse_from(call).unwrap().command else { unreachable!() };
        build_report(&args).unwrap()
    };
    let one_rank = |flags: &[&str]| serde_json::to_value(report(flags)).unwrap()["layouts"][0].take();

    let automatic = one_rank(&[]);
    assert_eq!((&automatic["longest_conversation"], &automatic["lacks"]), (&json!(131_072), &json!(null)));

    // a token has 32 layers x 2 x 1024 numbers of 2 bytes
    let small = one_rank(&["--prefix-cache", "2GiB"]);
    assert_eq!((&small["prefix_cache_tokens"], &small["lacks"]), (&json!(16_384), &json!("cache for 100512 tokens")));
    assert_eq!(one_rank(&["--prefix-cache", "0"])["longest_conversation"], 8192);
    assert!(report(&["--prefix-cache", "0"]).text().contains("use a larger --prefix-cache"));
    assert!(one_rank(&["--prefix-cache", "70GiB"])["lacks"].as_str().unwrap().ends_with("GiB/GPU"));
}

#[test]
fn a_plan_for_groups_also_has_the_case_of_single_responses() {
    let report = |group: &str| {
        let call =
            "assay plan --model Skywork-Reward-V2-Llama-3.1-8B --gpu h100 --rate 100 --prompt-tokens 4000 --group";
        let Command::Plan(args) = Args::try_parse_from(call.split(' ').chain([group])).unwrap().command else {
            unreachable!()
        };
        serde_json::to_value(build_report(&args).unwrap()).unwrap()
    };
    let [groups, singles] = ["8", "1"].map(report);
    assert_eq!(groups["best_for_singles"], singles["best"]);
    assert!(singles["best"]["gpus"].as_u64().unwrap() > 3 * groups["best"]["gpus"].as_u64().unwrap());
    assert!(singles.get("best_for_singles").is_none());
}

#[test]
fn int8_puts_the_27b_on_one_gpu_of_40_gb_and_only_hopper_in_bf16_has_the_measured_share() {
    let report = |gpu: &str, dtype: &str| {
        let call = ["assay", "plan", "--model", "Skywork-Reward-Gemma-2-27B-v0.2", "--gpu", gpu, "--dtype", dtype];
        let Command::Plan(args) = Args::try_parse_from(call).unwrap().command else { unreachable!() };
        build_report(&args).unwrap().text()
    };
    assert!(report("a100-40gb", "bf16").contains("cheapest: --tensor-parallel 2"));
    assert!(report("a100-40gb", "int8").contains("cheapest: --tensor-parallel 1"));

    assert!(report("h100", "bf16").contains("estimated, 65% of what the datasheet allows, as on an H200"));
    for text in [report("h200", "int8"), report("b200", "bf16")] {
        assert!(text.contains("estimated, 60% of what the datasheet allows, which nobody has measured"), "{text}");
    }
}

/// Returns the report for an 8B model on H100s with these benchmark results.
fn with_bench(figures: &serde_json::Value, flags: &[&str]) -> Result<PlanReport, String> {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), figures.to_string()).unwrap();
    let call = ["assay", "plan", "--model", "Skywork-Reward-V2-Llama-3.1-8B", "--gpu", "h100", "--bench"];
    let call = [&call[..], &[file.path().to_str().unwrap()], flags].concat();

    let Command::Plan(args) = Args::try_parse_from(call).unwrap().command else { unreachable!() };
    build_report(&args).map_err(|error| format!("{error:#}"))
}

#[test]
fn benchmarks_of_another_model_or_gpu_or_with_implausible_speed_are_refused() {
    let speed = |tokens: f64| json!({ "computed_tokens_per_second": tokens });
    let figures = |model: &str, gpu: &str| json!({ "computed_tokens_per_second": 2e4, "model": model, "gpu": gpu });
    let model = "Skywork/Skywork-Reward-V2-Llama-3.1-8B";

    assert!(with_bench(&figures(model, "h100"), &[]).is_ok());
    assert!(with_bench(&figures("reward", "h100"), &["--bench-model", "reward"]).is_ok());
    // Files of older versions name neither model nor GPU.
    assert!(with_bench(&speed(2e4), &[]).is_ok());

    for (figures, problem) in [
        (figures("gemma2-v4", "h100"), "measured with gemma2-v4"),
        (figures(model, "h200"), "measured on h200, but --gpu is h100"),
        (speed(30.0), "that it ran at full load"),
        (speed(1e9), "check that --gpu and --bench-on"),
    ] {
        let error = with_bench(&figures, &[]).unwrap_err();
        assert!(error.contains(problem), "{figures}: {error}");
    }
}
