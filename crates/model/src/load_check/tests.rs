//! Tests the steps of the check at load, and its measure of the error.

use std::path::Path;

use super::*;
use crate::cache::PoolContents;

fn golden(name: &str) -> (Config, WeightFiles) {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/golden").join(name);
    let file = folder.join("config.json");
    let config = Config::parse(&file, &std::fs::read_to_string(&file).unwrap()).unwrap();
    (config, vec![folder.join("model.safetensors")].into())
}

fn on_gpu(step_tokens: usize) -> Compute {
    Compute::new(crate::Device::Cuda(0), None, step_tokens).unwrap()
}

#[test]
fn the_parts_fill_a_step_of_any_size() {
    let (config, files) = golden("gemma2-v4");
    for step_tokens in [1, 2, 3, 17, 128, 384, 385, 700, 20_000] {
        let check = LoadCheck::new(&config, &files, &on_gpu(step_tokens)).unwrap();
        let sequences: usize = check.parts().iter().map(|part| part.ends.len()).sum();

        assert_eq!(check.full_step().tokens.len(), step_tokens);
        assert_eq!(check.full_step().ends.len(), sequences);
        assert_eq!(check.expected.len(), check.parts()[0].ends.len());
        for segment in &check.full_step().segments {
            assert!(segment.position + segment.rows.len() <= config.max_positions);
        }
    }
}

#[test]
fn the_conversations_are_in_the_middle_of_the_full_step() {
    let (config, files) = golden("gemma2-v4");
    let check = LoadCheck::new(&config, &files, &on_gpu(8192)).unwrap();
    let step = check.full_step();

    assert_eq!(check.parts()[0].tokens.len(), 384);
    for end in &step.ends[..RESPONSE_TOKENS.len()] {
        let rows = &step.segments[*end].rows;
        assert!(3904 <= rows.start && rows.end <= 4288, "{rows:?}");
    }
}

#[test]
fn the_cached_conversation_adapts_to_the_pool_and_the_step() {
    let (config, files) = golden("qwen3_5");
    let cached_tokens = |step_tokens, pages, states| {
        let pool = PoolSize { pages, states };
        let check = LoadCheck::new(&config, &files, &on_gpu(step_tokens)).unwrap().cache_check(pool)?;

        let mut contents = PoolContents::new(pool, true);
        contents.apply(&check.writing, step_tokens).unwrap();
        contents.apply(&check.reading, step_tokens).unwrap();
        Some(check.reading.segments[0].position)
    };

    assert_eq!([cached_tokens(200, 9, 3), cached_tokens(200, 1, 1), cached_tokens(128, 9, 3)], [128, 64, 64].map(Some));
    assert_eq!([cached_tokens(200, 0, 0), cached_tokens(200, 9, 0), cached_tokens(64, 9, 3)], [None; 3]);
}

#[test]
fn each_kind_of_layer_is_checked_and_the_last_one_again() {
    let (gemma, _) = golden("gemma2-v4");
    assert_eq!(Pass::LoadCheck.layers(&gemma), [0, 1]);

    let (mut qwen, _) = golden("qwen3_5");
    let rule = qwen.layers[0];
    let attention = *qwen.layers.iter().find(|layer| layer.kind != rule.kind).unwrap();
    qwen.layers = [rule, rule, rule, attention].repeat(2);
    assert_eq!(Pass::LoadCheck.layers(&qwen), [0, 3, 7]);

    qwen.layers = vec![attention];
    assert_eq!(Pass::LoadCheck.layers(&qwen), [0, 0]);
}

#[test]
fn a_wrong_output_of_a_language_head_is_an_error_of_its_own() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/golden/language-model");
    let file = folder.join("config.json");
    let config = Config::parse_for(Output::Labels, &file, &std::fs::read_to_string(&file).unwrap()).unwrap();
    let check = LoadCheck::new(&config, &vec![folder.join("model.safetensors")].into(), &on_gpu(700)).unwrap();

    let labels_of_parts: Vec<_> = check.parts().iter().flat_map(|part| part.labels.clone()).collect();
    assert_eq!(labels_of_parts, check.full_step().labels);
    assert_eq!(check.expected.outputs(), Pass::LoadCheck.outputs(&config));

    let first_part = config.hidden + MAX_LABELS;
    for group in [0..config.hidden, config.hidden..first_part, first_part..check.expected.outputs()] {
        let mut values = check.expected.get(0).unwrap().values.to_vec();
        values[group.clone()].iter_mut().for_each(|value| *value *= 1.05);
        let error = check.error(&[Outputs { score: values[0], others: values[1..].into() }]);
        assert!((error - 0.05).abs() < 1e-5, "{group:?}: {error}");
    }
}

#[test]
fn the_error_is_relative_and_never_hides_a_nan() {
    let distance = |found: [f32; 2], expected: [f32; 2]| relative_distance(found.into_iter(), &expected);
    assert!((distance([3.0, 4.5], [3.0, 4.0]) - 0.1).abs() < 1e-12);
    assert!(distance([0.0, 0.0], [0.0, 0.0]) < 1e-12);
    assert!(distance([f32::NAN, 4.0], [3.0, 4.0]).is_infinite());
    assert!(distance([3.0, 4.0], [f32::NAN, 4.0]).is_infinite());
}
