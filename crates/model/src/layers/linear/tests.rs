//! Tests that a row of a projection has the same bits with any other rows, on any number of threads and, after the
//! all-reduce, on every rank.

use std::ops::Range;
use std::thread;

use collective::threads;

use super::*;
use crate::ops::check_widths;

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
    PackedWeights::of(weight.values(), weight.rows(), weight.columns())
}

/// Returns the given rows and columns of `x`.
fn part(x: &Activations, rows: Range<usize>, columns: Range<usize>) -> Activations {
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
        let linear = Linear::own(packed(&noise(1, depth, width)));
        let x = noise(2, 640, depth);
        let all = bits(&forward(&linear, &x));
        for rows in ROWS {
            for offset in [0, 1, 128] {
                let some = bits(&forward(&linear, &part(&x, offset..offset + rows, 0..depth)));
                let same = some == all[offset..offset + rows];
                assert!(same, "{depth} to {width}: {rows} rows from {offset} differ from the same rows of 640");
            }
        }
    }
}

#[test]
fn linear_matches_the_f64_product() {
    for (depth, width) in SHAPES {
        let (weight, x) = (noise(3, depth, width), noise(4, 5, depth));
        let leaves = if depth.is_multiple_of(32) { 8 } else { 1 };
        let product = forward(&Linear::own(packed(&weight).with_leaves(leaves)), &x);
        for (x, product) in x.values().chunks_exact(depth).zip(product.values().chunks_exact(width)) {
            for (column, &got) in product.iter().enumerate() {
                let products = x
                    .iter()
                    .zip(weight.values().chunks_exact(width))
                    .map(|(&x, row)| f64::from(x) * f64::from(row[column]));
                let (want, size) =
                    products.fold((0.0, 0.0), |(sum, size), product| (sum + product, size + product.abs()));
                assert!((f64::from(got) - want).abs() <= 1e-6 * size, "{depth} to {width}: {got} and not {want}");
            }
        }
    }
}

#[test]
fn the_number_of_threads_changes_no_bit() {
    for (depth, width) in SHAPES {
        let linear = Linear::own(packed(&noise(5, depth, width)));
        for rows in [1, 7, 65, 300] {
            let x = noise(6, rows, depth);
            let on = |threads| on_threads(threads, || bits(&forward(&linear, &x)));
            let one = on(1);
            assert!(on(2) == one && on(3) == one, "{depth} to {width}, {rows} rows");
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
                let whole = bits(&forward(&Linear::own(packed(&weight)), &x));
                let in_leaves = depth.is_multiple_of(32).then(|| packed(&weight).with_leaves(8));
                (whole, in_leaves.map(|weight| bits(&forward(&Linear::own(weight), &x))))
            });
        }
    }
}

#[test]
fn any_number_of_ranks_that_split_the_input_has_the_same_bits() {
    for (depth, width) in [(64, 64), (192, 64), (1024, 96), (3584, 80), (4096, 256)] {
        let weight = noise(7, depth, width);
        for world_size in [2, 4, 8] {
            let own = depth / world_size;
            let of_rank = |end: collective::Threads, rows: usize| {
                let (own, end) = (end.rank() * own..(end.rank() + 1) * own, Arc::new(end));
                let weight = packed(&part(&weight, own.clone(), 0..width)).with_leaves(8 / world_size);
                let linear = Linear::summed(weight, end);
                forward(&linear, &part(&noise(8, rows, depth), 0..rows, own))
            };
            for rows in [1, 3, 70] {
                let sums: Vec<Activations> = thread::scope(|scope| {
                    let ranks: Vec<_> =
                        threads(world_size).into_iter().map(|end| scope.spawn(|| of_rank(end, rows))).collect();
                    ranks.into_iter().map(|rank| rank.join().unwrap()).collect()
                });
                let whole = bits(&forward(&Linear::own(packed(&weight).with_leaves(8)), &noise(8, rows, depth)));
                for sum in sums {
                    assert!(bits(&sum) == whole, "{depth} to {width}, {world_size} ranks: other bits than one rank");
                }
            }
        }
    }
}
