//! Tests of the GPU memory that is computed for a rank.

use std::path::Path;

use serde_json::{Value, json};

use super::*;

const MIB: usize = 1 << 20;

fn full_steps() -> Compute {
    Compute::new(crate::Device::Cuda(0), None, 8192).unwrap()
}

pub(crate) fn gemma_27b() -> Config {
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/golden/gemma2-v4/config.json");
    let mut config: Value = serde_json::from_str(&std::fs::read_to_string(&file).unwrap()).unwrap();
    for (name, size) in [
        ("hidden_size", 4608),
        ("intermediate_size", 36_864),
        ("num_hidden_layers", 46),
        ("num_attention_heads", 32),
        ("num_key_value_heads", 16),
        ("head_dim", 128),
        ("vocab_size", 256_000),
    ] {
        config[name] = json!(size);
    }
    Config::parse(&file, &config.to_string()).unwrap()
}

/// GPU memory is allocated in multiples of 2 MiB, separately for each matrix.
#[test]
fn weights_are_counted_in_whole_pieces_of_memory() {
    for (ranks, layer) in [(1, 72 + 36 + 648 + 324), (8, 10 + 6 + 82 + 42)] {
        let shard = ModelShard::new(&gemma_27b(), 0, ranks).unwrap();
        let bytes = Footprint::for_shard(&shard, &full_steps(), &[]).weights;
        assert_eq!(bytes, (2250 + 46 * layer) * MIB, "{ranks} ranks");
        // the vectors, which `reserve` covers
        let vectors = (shard.parameters() * 2).saturating_sub(bytes);
        assert!(vectors < 8 * MIB, "{vectors}");
    }
}

/// Sizes in MiB for 8,192 rows:
/// - three buffers of 4608 numbers
/// - one of queries, keys and values
/// - one of queries
/// - one of gate and up, and one of half that width
/// - two tables of 128 numbers in f32
///
/// Each of two ranks has half of the parts that are split. It also has a buffer for the rows it reduces, received from
/// the other rank, of which there may be one more than half.
#[test]
fn the_footprint_counts_all_memory_of_a_rank() {
    let plans = 2 * (8192 * (29 * 4 + 8 + 2 * 4608) + 9 * 4);
    let one_rank = Footprint::new(&gemma_27b(), 1, &full_steps(), &[]).unwrap();
    let buffers = (3 * 72 + 128 + 64 + 1152 + 576 + 2 * 4) * MIB;
    assert_eq!(
        one_rank,
        Footprint { weights: 51_930 * MIB, adapters: 0, buffers, plans, pool: 0, nccl: 0, reserve: 256 * MIB }
    );
    assert_eq!(one_rank.total(), (51_930 + 2144 + 256) * MIB + plans);

    let two_ranks = Footprint::new(&gemma_27b(), 2, &full_steps(), &[]).unwrap();
    let buffers = (3 * 72 + 64 + 32 + 576 + 288 + 2 * 4) * MIB + (8192 + 2) * 4608 * 2;
    assert_eq!(
        two_ranks,
        Footprint { weights: 27_090 * MIB, adapters: 0, buffers, plans, pool: 0, nccl: 1536 * MIB, reserve: 256 * MIB }
    );
}

/// The head has 256,000 rows, in 2,000 sections. Each of 8,192 sequences may have 64 labels, and has 80 results.
#[test]
fn a_language_head_is_counted_with_its_scratch_memory_and_its_labels() {
    let mut language_model = gemma_27b();
    language_model.output = Output::Labels;

    for (ranks, head) in [(1, 2250), (2, 1126)] {
        let without = Footprint::new(&gemma_27b(), ranks, &full_steps(), &[]).unwrap();
        let with = Footprint::new(&language_model, ranks, &full_steps(), &[]).unwrap();

        assert_eq!(with.weights - without.weights, head * MIB);
        assert_eq!(with.buffers - without.buffers, 256 * 2000 * 4 / ranks);
        assert_eq!(with.plans - without.plans, 2 * 4 * (8192 * (65 + 80) + 1));
    }
}

/// A page has 64 keys and values of 16 heads of 128 numbers in 46 layers.
#[test]
fn a_pool_is_counted_with_its_lists_in_the_plans() {
    let bytes = PageBytes::new(&gemma_27b(), 1, &crate::Compute::new(crate::Device::Cuda(0), None, 1).unwrap());
    let without = Footprint::new(&gemma_27b(), 1, &full_steps(), &[]).unwrap();
    let with = without.with_pool(bytes, PoolSize { pages: 1000, states: 0 }, 8192);

    assert_eq!(with.total() - without.total(), (1000 * 23 + 2) * MIB);
    assert_eq!(without.with_pool(bytes, PoolSize::NONE, 8192), without);
}

/// An H100 with 80 GB has 79.1 GiB. A version with an adapter needs everything but the weights of its base.
#[test]
fn the_27b_fits_one_gpu_with_two_more_versions_that_have_adapters() {
    let base = Footprint::new(&gemma_27b(), 1, &full_steps(), &[]).unwrap();
    let version = Footprint::new(&gemma_27b(), 1, &full_steps(), &[AdapterRanks::Uniform(64)]).unwrap();
    let added = version.total() - version.weights;

    assert_eq!(added / MIB, 3421);
    assert!(base.total() + 2 * added < 79 << 30 && base.total() + version.total() > 79 << 30);
}

/// Numbers of an adapter of rank 16 for a layer of the 27B: 16 for each input and output of the seven projections. The
/// products have 2 x 16 numbers for each row.
#[test]
fn adapters_are_counted_with_their_products() {
    let inputs = 5 * 4608 + 4096 + 36_864;
    let outputs = 4096 + 2 * 2048 + 2 * 4608 + 2 * 36_864;
    let weights = 46 * (16 * (inputs + outputs) * 2 + 7 * 256);
    let footprint = |ranks: &[AdapterRanks]| Footprint::new(&gemma_27b(), 1, &full_steps(), ranks).unwrap().adapters;

    assert_eq!(AdapterRanks::Uniform(16).gpu_bytes(&gemma_27b(), 1, Dtype::Bf16).unwrap(), weights);
    assert_eq!(
        footprint(&vec![AdapterRanks::Uniform(16); 3]),
        (3 * weights + 8192 * 2 * 16 * 2).next_multiple_of(2 * MIB)
    );

    // lower ranks are padded
    assert_eq!(footprint(&[AdapterRanks::Uniform(9)]), footprint(&[AdapterRanks::Uniform(16)]));

    // an adapter that changes one matrix
    let name = "layers.3.mlp.down_proj.weight".to_owned();
    let single_update = AdapterRanks::PerMatrix([(name, 64)].into()).gpu_bytes(&gemma_27b(), 2, Dtype::Bf16).unwrap();
    assert_eq!(single_update, 64 * (36_864 / 2 + 4608) * 2 + 46 * 7 * 256);
}
