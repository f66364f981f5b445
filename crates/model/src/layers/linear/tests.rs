//! Tests that a row of a projection has the same bits with any other rows, on any number of threads and, after the
//! all-reduce, on every rank.

use std::ops::Range;
use std::thread;

use collective::threads;
use ops::check_widths;

use super::*;

const SHAPES: [(usize, usize); 19] = [
    (64, 64),
    (64, 128),
    (64, 512),
    (64, 384),
    (192, 64),
    (512, 64),
    (1024, 1024),
    (1024, 512),
    (128, 96),
    (1000, 70),
    (4096, 256),
    // shapes of small models' shards: narrow, and not multiples of the vector width
    (64, 16),
    (100, 8),
    (333, 65),
    (700, 24),
    (4096, 64),
    (4096, 65),
    (5000, 80),
    (1, 1),
];

const ROWS: [usize; 31] = [
    1, 2, 3, 4, 5, 6, 7, 8, 9, 12, 15, 16, 17, 24, 31, 32, 33, 48, 63, 64, 65, 66, 100, 127, 128, 129, 200, 256, 257,
    511, 512,
];

/// Returns pseudo-random numbers in [-1, 1). Matrices with different seeds differ.
fn noise(seed: u32, rows: usize, columns: usize) -> Activations {
    let mut state = seed.wrapping_mul(2_654_435_761) | 1;
    let mut next = || {
        state ^= state << 13;
        state ^= state >> 17;
        state ^= state << 5;
        (state >> 8) as f32 / (1 << 23) as f32 - 1.0
    };
    Activations::new((0..rows * columns).map(|_| next()).collect(), columns)
}

fn packed(weight: &Activations) -> PackedWeights {
    packed_in_leaves(weight, 1)
}

fn packed_in_leaves(weight: &Activations, leaves: usize) -> PackedWeights {
    let strips = ops::StripWeights::from_f32(weight.values(), weight.rows(), weight.columns());
    PackedWeights::Strips(strips.with_leaves(leaves))
}

/// Returns the given rows and columns of `x`.
fn submatrix(x: &Activations, rows: Range<usize>, columns: Range<usize>) -> Activations {
    let rows = x.values().chunks_exact(x.columns()).skip(rows.start).take(rows.len());
    Activations::new(rows.flat_map(|row| &row[columns.clone()]).copied().collect(), columns.len())
}

fn forward(linear: &Linear, x: &Activations) -> Activations {
    let mut to = Activations::default();
    linear.forward(PackedRows::default().pack(x), &[], &mut to).unwrap();
    to
}

fn bits(x: &Activations) -> Vec<Vec<u32>> {
    x.values().chunks_exact(x.columns()).map(|row| row.iter().map(|value| value.to_bits()).collect()).collect()
}

fn on_threads<T: Send>(count: usize, work: impl FnOnce() -> T + Send) -> T {
    rayon::ThreadPoolBuilder::new().num_threads(count).build().unwrap().install(work)
}

#[test]
fn a_row_has_the_same_bits_in_any_number_of_rows() {
    for (depth, width) in SHAPES {
        let linear = Linear::local(packed(&noise(1, depth, width)));
        let x = noise(2, 640, depth);
        let all_rows = bits(&forward(&linear, &x));

        for rows in ROWS {
            for offset in [0, 1, 128] {
                let subset = bits(&forward(&linear, &submatrix(&x, offset..offset + rows, 0..depth)));
                let same = subset == all_rows[offset..offset + rows];
                assert!(same, "{depth} to {width}: {rows} rows from {offset} differ from the same rows of 640");
            }
        }
    }
}

#[test]
fn linear_matches_the_f64_product() {
    for (depth, width) in SHAPES {
        let weight = noise(3, depth, width);
        let x = noise(4, 5, depth);
        let leaves = if depth.is_multiple_of(32) { 8 } else { 1 };
        let product = forward(&Linear::local(packed_in_leaves(&weight, leaves)), &x);

        for (x, product) in x.values().chunks_exact(depth).zip(product.values().chunks_exact(width)) {
            for (column, &actual) in product.iter().enumerate() {
                let products = x
                    .iter()
                    .zip(weight.values().chunks_exact(width))
                    .map(|(&x, row)| f64::from(x) * f64::from(row[column]));
                let (expected, magnitude) =
                    products.fold((0.0, 0.0), |(sum, magnitude), product| (sum + product, magnitude + product.abs()));
                assert!(
                    (f64::from(actual) - expected).abs() <= 1e-6 * magnitude,
                    "{depth} to {width}: {actual} and not {expected}"
                );
            }
        }
    }
}

#[test]
fn the_number_of_threads_changes_no_bit() {
    for (depth, width) in SHAPES {
        let linear = Linear::local(packed(&noise(5, depth, width)));
        for rows in [1, 7, 65, 300] {
            let x = noise(6, rows, depth);
            let run_on = |threads| on_threads(threads, || bits(&forward(&linear, &x)));
            let single_thread = run_on(1);
            assert!(run_on(2) == single_thread && run_on(3) == single_thread, "{depth} to {width}, {rows} rows");
        }
    }
}

#[test]
fn a_product_has_the_same_bits_at_every_width() {
    for (depth, width) in [(64, 64), (1024, 512), (100, 8), (333, 65), (4096, 65), (1, 1)] {
        let weight = noise(9, depth, width);
        for rows in [1, 7, 100] {
            let x = noise(10, rows, depth);
            check_widths(&format!("{rows} rows, {depth} to {width}"), || {
                let reference = bits(&forward(&Linear::local(packed(&weight)), &x));
                let in_leaves = depth.is_multiple_of(32).then(|| packed_in_leaves(&weight, 8));
                (reference, in_leaves.map(|weight| bits(&forward(&Linear::local(weight), &x))))
            });
        }
    }
}

#[test]
fn any_number_of_ranks_that_split_the_input_has_the_same_bits() {
    for (depth, width) in [(64, 64), (192, 64), (1024, 96), (3584, 80), (4096, 256)] {
        let weight = noise(7, depth, width);
        for world_size in [2, 4, 8] {
            let rank_depth = depth / world_size;
            let rank_output = |endpoint: collective::Threads, rows: usize| {
                let inputs = endpoint.rank() * rank_depth..(endpoint.rank() + 1) * rank_depth;
                let weight = packed_in_leaves(&submatrix(&weight, inputs.clone(), 0..width), 8 / world_size);
                let linear = Linear::summed(weight, Arc::new(endpoint));
                forward(&linear, &submatrix(&noise(8, rows, depth), 0..rows, inputs))
            };

            for rows in [1, 3, 70] {
                let sums: Vec<Activations> = thread::scope(|scope| {
                    let ranks: Vec<_> = threads(world_size)
                        .into_iter()
                        .map(|endpoint| scope.spawn(|| rank_output(endpoint, rows)))
                        .collect();
                    ranks.into_iter().map(|rank| rank.join().unwrap()).collect()
                });

                let reference = bits(&forward(&Linear::local(packed_in_leaves(&weight, 8)), &noise(8, rows, depth)));
                for sum in sums {
                    assert!(
                        bits(&sum) == reference,
                        "{depth} to {width}, {world_size} ranks: other bits than one rank"
                    );
                }
            }
        }
    }
}
