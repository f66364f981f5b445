//! Tests the arithmetic against numbers worked out by hand, for the 27B and a GPU with round figures.

use super::*;
use crate::plan::models;

const GPU: Gpu = Gpu { name: "round", memory: 80.0, flops: 1e15, bandwidth: 1e12, link: 1e11 };

fn request(rate: Option<f64>, gpus: Option<usize>) -> PlanRequest {
    let work = ConversationShape { prompt_tokens: 512, response_tokens: 512, group: 1 };
    let speed = Speed { share: 0.5, measured_with: None };
    PlanRequest {
        gpu: GPU,
        dtype: PlanDtype::Bf16,
        work,
        step_tokens: 8192,
        adapter_count: 0,
        adapter_rank: 16,
        rate,
        gpus,
        price: Some(3.0),
        speed,
    }
}

fn gemma_27b() -> Config {
    models::find("Skywork-Reward-Gemma-2-27B-v0.2", architecture::Output::Score).unwrap().1
}

#[track_caller]
fn assert_near(actual: f64, expected: f64) {
    assert!((actual / expected - 1.0).abs() < 1e-4, "{actual}, expected {expected}");
}

#[test]
fn responses_share_their_prompt() {
    let work = |prompt_tokens, response_tokens, group| ConversationShape { prompt_tokens, response_tokens, group };
    assert_near(work(512, 1024, 1).computed_share(), 1.0);
    // 1024 + 8 x 1024 tokens of 8 x 2048
    assert_near(work(1024, 1024, 8).computed_share(), 0.5625);

    // Positions 1, 2, 3 and 4; then 1 and 2 once, 3 and 4 three times.
    assert_near(work(2, 2, 1).mean_keys(None), 2.5);
    assert_near(work(2, 2, 3).mean_keys(None), 24.0 / 8.0);

    // 1, 2, 2 and 2
    assert_near(work(2, 2, 1).mean_keys(Some(2)), 1.75);
    assert_near(work(2, 2, 1).mean_keys(Some(9)), 2.5);
}

/// A layer of the 27B has 4608 x (4096 + 2 x 2048) + 4096 x 4608 + 3 x 4608 x 36864 = 566,231,040 parameters in its
/// matrices, and 46 of them take 52.0933 GFLOP a token. Attention to 512.5 keys on average adds 46 x 4 x 4096 x 512.5,
/// which are 0.3863.
#[test]
fn the_roofline_adds_compute_memory_and_transfer_time() {
    let config = gemma_27b();
    let request = request(None, None);
    // 52.4795 us of operations; 46 x 2 x (3 x 36864 + 2 x 6144 + 8 x 4608) bytes are 14.6964 us
    assert_near(roofline(&config, 1, &request), 1e6 / (52.4795 + 14.6964));
    // Adapters move 46 x 2 x (3 x 4096 + 4 x 2048 + 5 x 36864 + 7 x 4608) bytes more, whatever their number.
    assert_near(
        roofline(&config, 1, &PlanRequest { adapter_count: 16, ..request }),
        1e6 / (52.4795 + 14.6964 + 21.8092),
    );
    // Half of the operations; of the bytes half, but for the residual stream; 46 x 2 x 4 x 4608 / 2 bytes to the other.
    assert_near(roofline(&config, 2, &request), 1e6 / (26.2398 + 9.0440 + 8.4787));
}

#[test]
fn a_target_rate_determines_replicas_and_cost() {
    let layouts = layouts(&gemma_27b(), &request(Some(10.0), None)).unwrap();
    assert_eq!(layouts.iter().map(|layout| layout.tensor_parallel).collect::<Vec<_>>(), [1, 2, 4, 8]);

    // A replica computes 7443.1 tokens/s; 10 x 1024 are 1.72 times 80 % of that.
    let one_rank = &layouts[0];
    assert_eq!((one_rank.replicas, one_rank.gpus, &one_rank.lacks), (2, 2, &None));
    assert_near(one_rank.tokens_per_second, 14_886.3);
    assert_near(one_rank.busy, 10_240.0 / 14_886.3);
    assert_near(one_rank.gpu_hours_per_million_tokens, 2.0 * 1e6 / 10_240.0 / 3600.0);
    assert_near(one_rank.price_per_million_tokens.unwrap(), 0.162_760);
    // 54,475.6 MiB: crates/model/src/footprint/tests.rs
    assert_near(one_rank.memory, 53.1984);
    assert_eq!(cheapest(&layouts).unwrap().tensor_parallel, 1);
}

#[test]
fn infeasible_layouts_report_missing_memory_or_gpus() {
    let mut request = request(Some(10.0), Some(3));
    request.gpu.memory = 40.0;

    let layouts = layouts(&gemma_27b(), &request).unwrap();
    let lacks: Vec<_> = layouts.iter().map(|layout| layout.lacks.as_deref().unwrap_or_default()).collect();
    assert_eq!(lacks[..2], ["14.2 GiB/GPU", "GPUs: 1"]);
    assert!(cheapest(&layouts[..2]).is_none());
}

#[test]
fn available_gpus_are_filled_with_replicas() {
    let layouts = layouts(&gemma_27b(), &request(None, Some(5))).unwrap();
    let filled: Vec<_> = layouts.iter().map(|layout| (layout.replicas, layout.gpus, layout.lacks.is_none())).collect();
    assert_eq!(filled, [(5, 5, true), (2, 4, true), (1, 4, true), (1, 8, false)]);

    assert_near(layouts[0].tokens_per_second, 5.0 * 7443.15);
    assert_near(layouts[0].conversations_per_second, 5.0 * 7443.15 / 1024.0);
    assert_near(layouts[0].busy, 1.0);
}

#[test]
fn a_measured_speed_is_scaled_to_other_shapes() {
    let config = gemma_27b();
    let mut request = request(None, None);
    request.speed = Speed::measured(&config, &request, 6000.0, DeploymentShape { replicas: 2, ranks: 1 });

    let layouts = layouts(&config, &request).unwrap();
    assert_near(layouts[0].tokens_per_second, 3000.0);
    // The rooflines of two ranks and of one are 22,850.6 and 14,886.3 tokens/s.
    assert_near(layouts[1].tokens_per_second, 3000.0 * 22_850.6 / 14_886.3);
    assert_eq!((layouts[0].speed, layouts[1].speed), (Basis::Measured, Basis::Scaled));
}
