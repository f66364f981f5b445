//! Tests of products in int8, against plain integer arithmetic and against f64.

use collective::Activations;

use super::{INT8_MAX_DEPTH, Int8Matrix, MatrixSizes, balance, input_factors, weight_factors};
use crate::{PackedRows, PackedWeights, StripWeights, check_widths};

/// Rows of the input, or columns of the weights.
type Vectors = Vec<Vec<f32>>;

/// The operands of a product.
struct Case {
    rows: Vectors,
    columns: Vectors,
    balance: Vec<f32>,
    two_term_rows: usize,
}

fn noise(rng: &mut fastrand::Rng, count: usize, depth: usize) -> Vectors {
    (0..count).map(|_| (0..depth).map(|_| (rng.f32() - 0.5).powi(3)).collect()).collect()
}

impl Case {
    fn new(rows: Vectors, columns: Vectors) -> Self {
        Self { balance: vec![1.0; rows[0].len()], rows, columns, two_term_rows: 0 }
    }

    fn weights(&self) -> StripWeights {
        let depth = self.balance.len();
        let values: Vec<f32> = (0..depth).flat_map(|k| self.columns.iter().map(move |column| column[k])).collect();
        StripWeights::from_f32(&values, depth, self.columns.len()).into_int8(&self.balance)
    }

    fn multiply(&self) -> Vec<f32> {
        let depth = self.balance.len();
        let mut packed = PackedRows { two_term_rows: self.two_term_rows, ..PackedRows::default() };
        let mut product = Activations::default();
        PackedWeights::Strips(self.weights())
            .multiply(packed.pack(&Activations::new(self.rows.concat(), depth)), &mut product);
        product.values().to_vec()
    }

    /// Computes the product one number at a time, with sums of 64 bits.
    fn multiply_plainly(&self) -> Vec<f32> {
        let columns: Vec<_> = self.columns.iter().map(|column| round(&rotate(column, &self.balance))).collect();
        let inverses: Vec<_> = self.balance.iter().map(|factor| 1.0 / factor).collect();

        let mut product = Vec::new();
        for (index, row) in self.rows.iter().enumerate() {
            let rotated = rotate(row, &inverses);
            let first = round(&rotated);
            let remainder: Vec<_> =
                rotated.iter().zip(&first.0).map(|(x, &n)| (n as f32).mul_add(-first.1, *x)).collect();
            let second = round(&remainder);

            for (weights, column_scale) in &columns {
                let term = |(integers, scale): &(Vec<i64>, f32)| {
                    let sum: i64 = integers.iter().zip(weights).map(|(x, w)| x * w).sum();
                    sum as f32 * (scale * column_scale)
                };
                let has_two_terms = index + self.two_term_rows >= self.rows.len();
                product.push(if has_two_terms { term(&first) + term(&second) } else { term(&first) });
            }
        }
        product
    }

    #[track_caller]
    fn check_every_kernel(&self) {
        let shape = format!("{} x {} x {}", self.rows.len(), self.balance.len(), self.columns.len());
        assert!(self.multiply() == self.multiply_plainly(), "{shape}, {} with two terms", self.two_term_rows);
        check_widths(&shape, || self.multiply());

        // the tiles of older processors, also on one that has VNNI
        #[cfg(target_arch = "x86_64")]
        for vectors in [None, pulp::x86::V3::try_new().map(crate::dispatch::Vectors::Avx2)] {
            let threads = rayon::ThreadPoolBuilder::new().num_threads(2).start_handler(move |_| {
                crate::dispatch::SELECTED.set(vectors);
                super::kernel::IGNORES_VNNI.set(true);
            });
            assert!(threads.build().unwrap().install(|| self.multiply()) == self.multiply(), "{shape}, {vectors:?}");
        }
    }

    /// Returns the root mean square of the errors, relative to that of the exact products.
    fn error(&self) -> f64 {
        let dot = |a: &[f32], b: &[f32]| a.iter().zip(b).map(|(&a, &b)| f64::from(a) * f64::from(b)).sum::<f64>();
        let exact: Vec<f64> = self.rows.iter().flat_map(|x| self.columns.iter().map(|w| dot(x, w))).collect();
        let errors = exact.iter().zip(self.multiply()).map(|(exact, found)| (exact - f64::from(found)).powi(2));
        (errors.sum::<f64>() / exact.iter().map(|exact| exact * exact).sum::<f64>()).sqrt()
    }
}

fn rotate(vector: &[f32], factors: &[f32]) -> Vec<f32> {
    let mut rotated = Vec::new();
    for len in [512, 256, 128, 64, 32, 16, 8, 4] {
        while rotated.len() + len <= vector.len().next_multiple_of(4) {
            let input = |k: usize| vector.get(k).map_or(0.0, |x| x * (factors[k] / (len as f32).sqrt()));
            rotated.extend(hadamard((rotated.len()..).take(len).map(input).collect()));
        }
    }
    rotated
}

fn hadamard(mut block: Vec<f32>) -> Vec<f32> {
    for distance in (0..block.len().ilog2()).map(|stage| 1 << stage) {
        for low in (0..block.len()).filter(|index| index & distance == 0) {
            let [a, b] = [block[low], block[low + distance]];
            block[low] = a + b;
            block[low + distance] = a - b;
        }
    }
    block
}

fn round(vector: &[f32]) -> (Vec<i64>, f32) {
    let largest = vector.iter().fold(1e-30, |largest, x| x.abs().max(largest));
    let integer = |&x: &f32| (f64::from(x) * f64::from(127.0 / largest)).round_ties_even() as i64;
    (vector.iter().map(integer).collect(), largest / 127.0)
}

#[test]
fn every_kernel_has_the_bits_of_plain_integer_arithmetic() {
    let mut rng = fastrand::Rng::with_seed(1);
    for (depth, width) in [(1, 1), (7, 5), (130, 33), (12, 16), (576, 70), (1027, 20), (1536, 40), (2064, 17)] {
        for count in [1, 2, 3, 4, 5, 6, 7, 29] {
            let mut case = Case::new(noise(&mut rng, count, depth), noise(&mut rng, width, depth));
            case.balance.fill_with(|| 0.1 + 3.0 * rng.f32());
            case.two_term_rows = rng.usize(..=count);
            case.check_every_kernel();
        }
    }
}

#[test]
fn rows_with_two_terms_may_begin_in_any_task() {
    let mut rng = fastrand::Rng::with_seed(2);
    let mut case = Case::new(noise(&mut rng, 800, 8), noise(&mut rng, 9, 8));
    for two_term_rows in [0, 1, 158, 159, 160, 161, 400, 799, 800] {
        case.two_term_rows = two_term_rows;
        case.check_every_kernel();
    }
}

#[test]
fn the_largest_sums_do_not_overflow() {
    // the rotation turns the first number of a block into equal numbers, and the second into alternating ones
    let depth = INT8_MAX_DEPTH / 512 * 512;
    let extreme = |place: usize, x: f32| (0..depth).map(|k| if k % 512 == place { x } else { 0.0 }).collect();
    let vectors: Vectors = vec![extreme(0, 1.0), extreme(0, -1.0), extreme(1, 1.0), extreme(2, -1.0), vec![0.0; depth]];

    let case = Case::new(vectors.clone(), vectors);
    case.check_every_kernel();
    assert!(case.error() < 1e-6);
}

#[test]
fn huge_and_tiny_numbers_keep_their_precision() {
    let mut rng = fastrand::Rng::with_seed(3);
    for (row_size, column_size) in [(1e-25, 1e25), (1e25, 1e-25), (1e15, 1e15)] {
        let mut case = Case::new(noise(&mut rng, 7, 512), noise(&mut rng, 20, 512));
        case.rows.iter_mut().flatten().for_each(|x| *x *= row_size);
        case.columns.iter_mut().flatten().for_each(|x| *x *= column_size);
        assert!(case.error() < 0.013, "{row_size}: {}", case.error());
    }
}

#[test]
fn a_number_that_is_not_finite_makes_only_its_own_row_nan() {
    let mut rng = fastrand::Rng::with_seed(4);
    for number in [f32::NAN, f32::from_bits(0xffc0_8000), f32::INFINITY, f32::NEG_INFINITY] {
        for (depth, two_term_rows) in [(601, 0), (640, 0), (640, 7)] {
            let mut case = Case { two_term_rows, ..Case::new(noise(&mut rng, 7, depth), noise(&mut rng, 20, depth)) };
            let expected = case.multiply();
            case.rows[0][rng.usize(..depth)] = number;

            let found = case.multiply();
            assert!(found[..20].iter().all(|product| product.is_nan()), "{number}");
            assert_eq!(found[20..], expected[20..]);
        }
    }
}

#[test]
fn a_second_term_leaves_only_the_error_of_the_weights() {
    let mut rng = fastrand::Rng::with_seed(5);
    let mut case = Case::new(noise(&mut rng, 50, 1024), noise(&mut rng, 50, 1024));
    let with_one_term = case.error();
    case.two_term_rows = 50;
    assert!((case.error() / with_one_term - 0.5_f64.sqrt()).abs() < 0.05, "{} and {with_one_term}", case.error());
}

#[test]
fn the_balance_tames_large_inputs_with_small_weights() {
    let mut rng = fastrand::Rng::with_seed(6);
    let mut case = Case::new(noise(&mut rng, 30, 1024), noise(&mut rng, 30, 1024));
    let sizes: Vec<f32> = (0..1024).map(|k| if k % 128 == 5 { 100.0 } else { 1.0 }).collect();
    case.rows.iter_mut().flatten().zip(sizes.iter().cycle()).for_each(|(x, size)| *x *= size);
    case.columns.iter_mut().flatten().zip(sizes.iter().cycle()).for_each(|(w, size)| *w /= size);
    assert!(case.error() > 0.05, "{}", case.error());

    case.balance = balance(&sizes, &MatrixSizes::of(&mut case.columns.concat(), &sizes));
    assert!(case.error() < 0.013, "{}", case.error());
}

#[test]
fn unused_inputs_and_matrices_of_zeros_have_finite_factors() {
    for (sizes, mut weights) in [([0.0, 2.0], [1.0, 0.0]), ([0.0, 0.0], [1.0, 1.0]), ([1.0, -1.0], [0.0, 0.0])] {
        let factors = balance(&sizes, &MatrixSizes::of(&mut weights, &sizes));
        assert!(factors.iter().all(|factor| factor.is_normal() && *factor > 0.0), "{factors:?}");
    }
}

#[test]
fn matrices_in_plain_order_give_the_bits_of_the_matmul() {
    let rng = &mut fastrand::Rng::with_seed(8);
    for [rows, two_term_rows, depth] in [[1, 1, 16], [13, 0, 576], [17, 8, 1008]] {
        let balance: Vec<f32> = (0..depth).map(|_| 0.5 + rng.f32()).collect();
        let case = Case { rows: noise(rng, rows, depth), columns: noise(rng, 7, depth), balance, two_term_rows };
        let x = Int8Matrix::round(&case.rows.concat(), &input_factors(&case.balance), two_term_rows);
        let weights = Int8Matrix::round(&case.columns.concat(), &weight_factors(&case.balance), 0);

        let term = |row: usize, column: usize| {
            let pairs = x.integers[row * depth..].iter().zip(&weights.integers[column * depth..]).take(depth);
            let sum: i32 = pairs.map(|(&x, &weight)| i32::from(x) * i32::from(weight)).sum();
            sum as f32 * (x.scales[row] * weights.scales[column])
        };
        for (index, expected) in case.multiply().into_iter().enumerate() {
            let [row, column] = [index / 7, index % 7];
            let second = if row + two_term_rows >= rows { term(row + two_term_rows, column) } else { 0.0 };
            assert_eq!(term(row, column) + second, expected, "row {row} of {rows}, depth {depth}");
        }
    }
}

#[test]
fn rounded_rows_are_kept_only_for_the_same_rows_and_balance() {
    let rng = &mut fastrand::Rng::with_seed(1);
    let (rows, other_rows, columns) = (noise(rng, 8, 24), noise(rng, 8, 24), noise(rng, 5, 24));
    let case = |rows: &Vectors, balance: f32, two_term_rows| Case {
        balance: (0..24).map(|input| balance.powi(input)).collect(),
        two_term_rows,
        ..Case::new(rows.clone(), columns.clone())
    };

    let mut packed = PackedRows::default();
    for rows in [&rows, &other_rows] {
        packed.pack(&Activations::new(rows.concat(), 24));
        for (balance, two_term_rows) in [(1.0, 0), (1.0, 0), (1.1, 0), (1.1, 2), (1.0, 0)] {
            let case = case(rows, balance, two_term_rows);
            packed.two_term_rows = two_term_rows;
            assert_eq!(case.weights().product(&packed), case.multiply_plainly());
        }
    }
}
