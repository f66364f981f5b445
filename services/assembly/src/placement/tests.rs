//! Plans the published 27B: 46 layers of 1.13 GB, and an embedding of 2.36 GB.

use std::path::Path;

use model::WeightsUsage;

use super::*;

const GB: usize = 1_000_000_000;

fn sizes() -> WeightSizes {
    sizes_in(Dtype::Bf16, Arithmetic::Float)
}

fn sizes_in(stored: Dtype, arithmetic: Arithmetic) -> WeightSizes {
    let config = Config::parse(Path::new("config.json"), include_str!("../../../../tests/disk/config.json")).unwrap();
    WeightSizes::estimate(&config, stored, arithmetic, 0..2, 2).unwrap()
}

fn budget(setting: &str, free_gigabytes: usize) -> Budget {
    Budget {
        setting: setting.parse().unwrap(),
        replicas: 1,
        held: WeightsUsage::default(),
        free_bytes: free_gigabytes * GB,
        headroom_bytes: GB,
    }
}

fn partial(layers: usize) -> Residency {
    Residency::Partial { layers, reads_ahead: true }
}

#[test]
fn a_model_gets_the_fastest_residency_that_fits() {
    for (setting, free, expected) in [
        ("auto", 56, Residency::Whole),
        ("all", 55, Residency::Whole),
        ("60GB", 100, Residency::Whole),
        ("53GB", 100, partial(46)),
        ("auto", 16, partial(4)),
        ("auto", 4, partial(0)),
        ("12GB", 100, partial(8)),
        ("60GB", 13, partial(8)),
        ("1.2 GB", 100, Residency::Partial { layers: 0, reads_ahead: false }),
    ] {
        assert_eq!(budget(setting, free).divide(&[sizes()]), Ok(vec![expected]), "{setting} with {free} GB");
    }
}

#[test]
fn a_refusal_has_the_numbers_and_the_remedy() {
    for (setting, free, parts) in [
        ("all", 24, ["need 54.5 GB of memory, but 24.0 GB are free", "--weights-memory SIZE (at least 1.2 GB)"]),
        ("1GB", 24, ["at least 1.2 GB of memory, but weights_memory is 1.0 GB", "raise --weights-memory"]),
        ("auto", 2, ["steps need 1.0 GB, but 2.0 GB are free", "lower --max-batch-tokens"]),
    ] {
        let refusal = budget(setting, free).divide(&[sizes()]).unwrap_err();
        assert!(parts.iter().all(|part| refusal.contains(part)), "{refusal}");
    }
}

#[test]
fn the_limit_covers_all_models_replicas_and_versions() {
    assert_eq!(budget("12GB", 100).divide(&[sizes(), sizes()]), Ok(vec![partial(8), partial(0)]));
    assert_eq!(Budget { replicas: 5, ..budget("12GB", 100) }.divide(&[sizes()]), Ok(vec![partial(0)]));

    let held = sizes().usage(partial(5));
    assert_eq!(Budget { held, ..budget("12GB", 100) }.divide(&[sizes()]), Ok(vec![partial(3)]));
}

#[test]
fn auto_does_not_move_a_server_from_memory_to_disk() {
    let budget = Budget { held: sizes().usage(Residency::Whole), ..budget("auto", 20) };
    assert!(budget.divide(&[sizes()]).unwrap_err().contains("unload another version first"));
}

#[test]
fn weights_that_leave_no_room_for_steps_are_refused() {
    let budget = Budget { headroom_bytes: 60 * GB, ..budget("auto", 56) };
    assert!(budget.divide(&[sizes()]).unwrap_err().contains("lower --max-batch-tokens"));
}

#[test]
fn bf16_halves_the_layers_of_a_checkpoint_in_f32() {
    let gigabytes = |arithmetic| sizes_in(Dtype::F32, arithmetic).usage(Residency::Whole).peak_bytes() / GB;
    assert_eq!([Arithmetic::Float, Arithmetic::Bf16].map(gigabytes), [108, 56]);
}
