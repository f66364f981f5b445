//! Tests of reading tensors in every dtype and slice, and of damaged, incomplete and invalid files.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use architecture::Rows;
use half::{bf16, f16};
use proptest::prelude::*;
use safetensors::Dtype;
use safetensors::tensor::TensorView;
use tempfile::TempDir;

use super::*;
use crate::error::Error;

/// Writes a file with the safetensors crate.
fn write(path: &Path, tensors: &[(&str, Dtype, &[usize], Vec<u8>)]) -> PathBuf {
    let views: BTreeMap<_, _> = tensors
        .iter()
        .map(|(name, dtype, shape, bytes)| (*name, TensorView::new(*dtype, shape.to_vec(), bytes).unwrap()))
        .collect();
    std::fs::write(path, safetensors::serialize(&views, None).unwrap()).unwrap();
    path.to_owned()
}

/// Writes and opens a checkpoint with a single file.
fn checkpoint(tensors: &[(&str, Dtype, &[usize], Vec<u8>)]) -> (TempDir, Weights) {
    let folder = tempfile::tempdir().unwrap();
    let file = write(&folder.path().join("model.safetensors"), tensors);
    (folder, Weights::open(&[file]).unwrap())
}

/// Writes a file with the given header and zeros as data.
fn write_raw(header: impl AsRef<[u8]>, length: u64, data: usize) -> (TempDir, PathBuf) {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("made-up.safetensors");
    let bytes = [&length.to_le_bytes(), header.as_ref(), &vec![0; data]].concat();
    std::fs::write(&path, bytes).unwrap();
    (folder, path)
}

/// Returns a small number that differs between neighbors and is exact in every dtype.
fn sample_value(i: usize) -> f32 {
    ((i * 7919) % 251) as f32 - 125.0
}

fn encode(dtype: Dtype, values: impl IntoIterator<Item = f32>) -> Vec<u8> {
    let bytes = |value: f32| match dtype {
        Dtype::F32 => value.to_le_bytes().to_vec(),
        Dtype::F16 => f16::from_f32(value).to_le_bytes().to_vec(),
        _ => bf16::from_f32(value).to_le_bytes().to_vec(),
    };
    values.into_iter().flat_map(bytes).collect()
}

const DTYPES: [Dtype; 3] = [Dtype::F32, Dtype::F16, Dtype::BF16];

fn bits(values: &[f32]) -> Vec<u32> {
    values.iter().map(|value| value.to_bits()).collect()
}

#[test]
fn every_finite_half_is_converted_exactly() {
    // f16: sign, 5 bits of exponent with a bias of 15, 10 bits of fraction; bf16: the upper half of an f32
    let f16_value = |bits: u16| {
        let exponent = i32::from(bits >> 10 & 31);
        let fraction = f64::from(bits & 1023);
        let magnitude = match exponent {
            0 => fraction * 2f64.powi(-24),
            _ => (1024.0 + fraction) * 2f64.powi(exponent - 25),
        };
        (if bits >> 15 == 1 { -magnitude } else { magnitude }) as f32
    };
    let bf16_value = |bits: u16| f32::from_bits(u32::from(bits) << 16);
    check_all(Dtype::F16, &f16_value, 31 << 10);
    check_all(Dtype::BF16, &bf16_value, 255 << 7);

    fn check_all(dtype: Dtype, value: &dyn Fn(u16) -> f32, exponent: u16) {
        let finite: Vec<u16> = (0..=u16::MAX).filter(|bits| bits & exponent != exponent).collect();
        let bytes: Vec<u8> = finite.iter().flat_map(|bits| bits.to_le_bytes()).collect();
        let expected: Vec<f32> = finite.iter().map(|&bits| value(bits)).collect();
        let len = finite.len();
        let shape = [finite.len() / 64, 64];
        let (_folder, weights) = checkpoint(&[("v", dtype, &[len], bytes.clone()), ("m", dtype, &shape, bytes)]);

        assert_eq!(bits(&weights.vector(&VectorSlice::whole("v", len)).unwrap()), bits(&expected), "{dtype}");
        assert_eq!(bits(&weights.matrix("m", shape).unwrap()), bits(&expected), "{dtype}");
        let stored = weights.matrix_as_stored("m", shape).unwrap();
        assert!(!matches!(stored, WeightValues::F32(_)));
        assert_eq!(bits(stored.widened(0..len, &mut vec![0.0; len])), bits(&expected), "{dtype}");

        let slice = MatrixSlice { name: "m".into(), shape, rows: (0..shape[0]).into(), columns: 0..64 };
        let transposed = weights.strips(&slice).unwrap().unpacked();
        for (i, value) in expected.iter().enumerate() {
            assert_eq!(transposed[i % 64 * shape[0] + i / 64].to_bits(), value.to_bits(), "{dtype} {i}");
        }
    }
}

#[test]
fn f32_is_kept_as_it_is() {
    let values = [0.0, -0.0, 1e-45, f32::MIN_POSITIVE, f32::MAX, f32::MIN, 0.1, -1.0];
    let (_folder, weights) = checkpoint(&[("v", Dtype::F32, &[8], encode(Dtype::F32, values))]);
    assert_eq!(bits(&weights.vector(&VectorSlice::whole("v", 8)).unwrap()), bits(&values));
}

#[test]
#[cfg(target_os = "linux")]
fn a_file_in_the_page_cache_is_read_in_parallel() {
    const SHAPE: [usize; 2] = [1000, 1000];
    let (_folder, weights) = checkpoint(&[("m", Dtype::F32, &SHAPE, vec![0; 4_000_000])]);
    let is_parallel_after_a_read = || {
        weights.matrix("m", SHAPE).unwrap();
        weights.files[0].allows_parallel_reads()
    };

    assert!(!is_parallel_after_a_read());
    assert!((0..100).any(|_| is_parallel_after_a_read()));
}

#[test]
fn panels_for_a_device_are_the_same_in_order_and_in_parallel() {
    use architecture::Dtype::{Bf16, F32};
    const SHAPE: [usize; 2] = [700, 1000];
    let tensors = [("m", Dtype::BF16, &SHAPE[..], encode(Dtype::BF16, (0..SHAPE[0] * SHAPE[1]).map(sample_value)))];

    for (is_parallel, dtype, columns) in [false, true]
        .into_iter()
        .flat_map(|is_parallel| [(is_parallel, Bf16, 0..1000), (is_parallel, Bf16, 8..608), (is_parallel, F32, 8..608)])
    {
        let (_folder, weights) = checkpoint(&tensors);
        if is_parallel {
            weights.compare_reads();
        }

        let slice = MatrixSlice { name: "m".into(), shape: SHAPE, rows: Rows::strided(3, 300, 350, 2), columns };
        let mut found = Vec::new();
        let mut sink = |offset, len, read: device_layout::ReadPanel<'_>| {
            assert_eq!(offset, found.len());
            let mut panel = vec![0; len];
            let checksum = read(&mut panel)?;
            found.extend_from_slice(&panel);

            assert!(checksum.matches(&panel));
            panel[len - 1] ^= 1;
            assert!(!checksum.matches(&panel));
            Ok(())
        };
        weights.read_for_device(&slice, dtype, &mut sink).unwrap();

        let row_values = |row| slice.columns.clone().map(move |column| sample_value(row * SHAPE[1] + column));
        let expected = crate::numbers::to_bytes(dtype, (3..303).chain(353..653).flat_map(row_values));
        assert!(found == expected, "{is_parallel} {dtype} {:?}", slice.columns);
    }
}

#[test]
fn a_matrix_longer_than_one_read_is_read_in_order() {
    for dtype in DTYPES {
        let shape = [700, 1001];
        let values: Vec<f32> = (0..shape[0] * shape[1]).map(sample_value).collect();
        let (_folder, weights) = checkpoint(&[("m", dtype, &shape, encode(dtype, values.iter().copied()))]);

        assert!(weights.matrix("m", shape).unwrap() == values, "{dtype}");
    }
}

/// Checks that some rows and columns of a stored matrix are transposed correctly.
fn check_transposed(dtype: Dtype, shape: [usize; 2], slice_rows: Range<usize>, slice_columns: Range<usize>) {
    let [rows, columns] = shape;
    // NaN in the slices of other ranks shows reads outside of the own slice
    let stored = |i: usize| match (i / columns, i % columns) {
        (row, column) if slice_rows.contains(&row) && slice_columns.contains(&column) => sample_value(i),
        _ => f32::NAN,
    };
    let bytes = encode(dtype, (0..rows * columns).map(stored));
    let (_folder, weights) = checkpoint(&[("m", dtype, &[rows, columns], bytes)]);

    let of_column = |column: usize| slice_rows.clone().map(move |row| sample_value(row * columns + column));
    let expected: Vec<f32> = slice_columns.clone().flat_map(of_column).collect();

    let slice =
        MatrixSlice { name: "m".into(), shape: [rows, columns], rows: slice_rows.into(), columns: slice_columns };
    let actual = weights.strips(&slice).unwrap().unpacked();
    assert!(actual == expected, "{dtype}, {slice:?}");
}

fn range_within(max_size: usize) -> impl Strategy<Value = (usize, Range<usize>)> {
    (1..=max_size).prop_flat_map(|size| {
        let range = (0..size).prop_flat_map(move |start| (Just(start), start + 1..=size));
        (Just(size), range.prop_map(|(start, end)| start..end))
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(96))]

    #[test]
    fn slices_are_transposed(
        dtype in prop::sample::select(DTYPES.to_vec()),
        (rows, slice_rows) in range_within(70),
        (columns, slice_columns) in range_within(70),
    ) {
        check_transposed(dtype, [rows, columns], slice_rows, slice_columns);
    }
}

#[test]
fn slices_of_several_panels_are_transposed() {
    // whole rows, 1,024 to a panel; inner rows; a rank's columns
    check_transposed(Dtype::BF16, [1150, 4100], 0..1150, 0..4100);
    check_transposed(Dtype::F32, [1200, 2100], 3..1190, 0..2100);
    check_transposed(Dtype::F16, [2000, 4400], 0..2000, 2200..4400);
    // rows longer than a read
    check_transposed(Dtype::F32, [9, 300_001], 0..9, 0..300_001);
}

#[test]
fn rows_may_be_runs_at_equal_distances() {
    let rows = 40;
    let columns = 3;
    let values: Vec<f32> = (0..rows * columns).map(sample_value).collect();
    let (_folder, weights) = checkpoint(&[("m", Dtype::F32, &[rows, columns], encode(Dtype::F32, values))]);

    let rows = Rows::strided(5, 3, 10, 3);
    let slice = MatrixSlice { name: "m".into(), shape: [40, columns], rows, columns: 0..columns };
    let stored = [5, 6, 7, 15, 16, 17, 25, 26, 27];
    let of_column = |column: usize| stored.map(|row| sample_value(row * columns + column));

    assert_eq!(weights.strips(&slice).unwrap().unpacked(), (0..columns).flat_map(of_column).collect::<Vec<_>>());
}

#[test]
fn the_ranks_slices_make_up_the_whole() {
    let rows = 24;
    let columns = 40;
    let values: Vec<f32> = (0..rows * columns).map(sample_value).collect();
    let (_folder, weights) = checkpoint(&[("m", Dtype::F16, &[rows, columns], encode(Dtype::F16, values))]);
    let read = |rows: Range<usize>, columns: Range<usize>| {
        weights
            .strips(&MatrixSlice { name: "m".into(), shape: [24, 40], rows: rows.into(), columns })
            .unwrap()
            .unpacked()
    };
    let whole = read(0..rows, 0..columns);

    // split by input: the ranks' rows of the transposed matrix, one after another
    let by_input: Vec<f32> = (0..4).flat_map(|rank| read(0..rows, rank * 10..(rank + 1) * 10)).collect();
    assert_eq!(by_input, whole);

    // split by output: the ranks' columns, side by side
    let by_output: Vec<_> = (0..4).map(|rank| read(rank * 6..(rank + 1) * 6, 0..columns)).collect();
    let joined: Vec<f32> =
        (0..columns).flat_map(|row| by_output.iter().flat_map(move |output| output[row * 6..][..6].to_vec())).collect();
    assert_eq!(joined, whole);
}

/// The message of a tensor's error, which names the tensor and the file.
fn tensor_problem(error: Error, name: &str) -> String {
    match error {
        Error::Tensor { file, tensor, problem } => {
            assert!(file.ends_with("model.safetensors") && tensor == name, "{} {tensor}", file.display());
            problem
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn numbers_that_are_not_finite_are_refused_wherever_they_are() {
    let rows = 37;
    let columns = 50;
    let len = rows * columns;
    for dtype in DTYPES {
        for bad in [f32::NAN, f32::INFINITY, f32::NEG_INFINITY] {
            for position in [0, 15, 16 * columns + 17, len - columns, len - 1] {
                let values = || (0..len).map(|i| if i == position { bad } else { sample_value(i) });
                let (_folder, weights) = checkpoint(&[
                    ("v", dtype, &[len], encode(dtype, values())),
                    ("m", dtype, &[rows, columns], encode(dtype, values())),
                ]);

                let problem = "holds a number that is not finite (NaN or infinite)";
                assert_eq!(tensor_problem(weights.vector(&VectorSlice::whole("v", len)).unwrap_err(), "v"), problem);
                assert_eq!(tensor_problem(weights.matrix("m", [rows, columns]).unwrap_err(), "m"), problem);
                let slice = MatrixSlice {
                    name: "m".into(),
                    shape: [rows, columns],
                    rows: (0..rows).into(),
                    columns: 0..columns,
                };
                for arithmetic in [Arithmetic::Float, Arithmetic::Bf16] {
                    let error = weights.packed_for(&slice, arithmetic, 1).unwrap_err();
                    assert_eq!(tensor_problem(error, "m"), problem, "{dtype} {position}");
                }
            }
        }
    }
}

#[test]
fn a_nan_in_the_last_panel_is_detected() {
    let rows = 2200;
    let columns = 2000;
    let len = rows * columns;
    let values = (0..len).map(|i| if i == len - 1 { f32::NAN } else { 1.0 });
    let (_folder, weights) = checkpoint(&[("m", Dtype::BF16, &[rows, columns], encode(Dtype::BF16, values))]);

    assert!(weights.matrix("m", [rows, columns]).is_err());
    let slice =
        |rows: Range<usize>, columns| MatrixSlice { name: "m".into(), shape: [2200, 2000], rows: rows.into(), columns };

    assert!(weights.packed(&slice(0..rows, 0..columns)).is_err());
    assert!(weights.packed(&slice(0..rows, 1000..columns)).is_err());
    assert!(weights.packed(&slice(0..rows, 0..1000)).is_ok());
    assert!(weights.packed(&slice(0..rows - 1, 0..columns)).is_ok());
}

#[test]
fn unfit_tensors_are_refused_by_name() {
    let (_folder, weights) = checkpoint(&[
        ("square", Dtype::F32, &[2, 2], vec![0; 16]),
        ("integers", Dtype::I32, &[2, 2], vec![0; 16]),
        ("double", Dtype::F64, &[2], vec![0; 16]),
    ]);

    let square = |shape| tensor_problem(weights.matrix("square", shape).unwrap_err(), "square");
    assert_eq!(square([4, 1]), "shape is [2, 2], expected [4, 1]");
    assert_eq!(square([2, 3]), "shape is [2, 2], expected [2, 3]");
    let flat = tensor_problem(weights.vector(&VectorSlice::whole("square", 4)).unwrap_err(), "square");
    assert_eq!(flat, "shape is [2, 2], expected [4]");
    let integers = tensor_problem(weights.matrix("integers", [2, 2]).unwrap_err(), "integers");
    assert_eq!(integers, "dtype is I32, expected F32, F16 or BF16");
    let double = tensor_problem(weights.vector(&VectorSlice::whole("double", 2)).unwrap_err(), "double");
    assert_eq!(double, "dtype is F64, expected F32, F16 or BF16");

    let slice = MatrixSlice { name: "square".into(), shape: [2, 3], rows: (0..1).into(), columns: 0..3 };
    assert!(matches!(weights.packed(&slice), Err(Error::Tensor { .. })));

    let missing = weights.vector(&VectorSlice::whole("absent", 2)).unwrap_err().to_string();
    assert!(missing.starts_with("tensor absent is in none of the checkpoint's 1 file(s) of weights ("), "{missing}");
    assert!(missing.contains("model.safetensors"), "{missing}");
}

#[test]
fn tensors_are_found_in_every_file_and_only_once() {
    let folder = tempfile::tempdir().unwrap();
    let file = |name: &str, tensors: &[(&str, f32)]| {
        let tensor = |&(name, value)| (name, Dtype::F32, &[1usize][..], encode(Dtype::F32, [value]));
        let tensors: Vec<_> = tensors.iter().map(tensor).collect();
        write(&folder.path().join(name), &tensors)
    };
    let first = file("model-1.safetensors", &[("a", 1.0), ("b", 2.0)]);
    let second = file("model-2.safetensors", &[("c", 3.0), ("d", 4.0)]);
    let weights = Weights::open(&[first.clone(), second.clone()]).unwrap();

    assert_eq!(weights.unused(), ["a", "b", "c", "d"]);
    assert_eq!(weights.vector(&VectorSlice::whole("c", 1)).unwrap(), [3.0]);
    assert_eq!(weights.vector(&VectorSlice::whole("a", 1)).unwrap(), [1.0]);
    assert!(weights.vector(&VectorSlice::whole("d", 2)).is_err());
    assert_eq!(weights.unused(), ["b", "d"]);

    let duplicate = file("model-3.safetensors", &[("b", 5.0)]);
    let error = Weights::open(&[first, second, duplicate]).err().unwrap().to_string();
    for part in ["model-3.safetensors: tensor b: is also in ", "model-1.safetensors"] {
        assert!(error.contains(part), "{error}");
    }
}

#[test]
fn a_tensor_in_two_shards_is_taken_from_the_one_that_the_index_names() {
    let folder = tempfile::tempdir().unwrap();
    let file = |name: &str, value: f32| {
        write(&folder.path().join(name), &[("b", Dtype::F32, &[1], encode(Dtype::F32, [value]))])
    };
    let files = [file("model-1.safetensors", 1.0), file("model-2.safetensors", 2.0)];

    let read_with_index = |shard: &str| {
        std::fs::write(folder.path().join(INDEX_FILE), format!(r#"{{"weight_map": {{"b": "{shard}"}}}}"#)).unwrap();
        Weights::open(&files).map(|weights| weights.vector(&VectorSlice::whole("b", 1)).unwrap()[0])
    };

    assert_eq!(read_with_index("model-1.safetensors").unwrap(), 1.0);
    assert_eq!(read_with_index("model-2.safetensors").unwrap(), 2.0);
    assert!(read_with_index("model-3.safetensors").unwrap_err().to_string().contains("does not say which"));
}

#[test]
fn tensors_are_found_with_and_without_the_prefix_of_the_base() {
    let folder = tempfile::tempdir().unwrap();
    let scalar = |name: &'static str, value: f32| (name, Dtype::F32, &[1usize][..], encode(Dtype::F32, [value]));
    let path = folder.path().join("model.safetensors");
    let names =
        [scalar("model.score.weight", 1.0), scalar("norm.weight", 2.0), scalar("x", 3.0), scalar("model.x", 4.0)];
    let weights = Weights::open(&[write(&path, &names)]).unwrap();

    let vector = |name: &str| weights.vector(&VectorSlice::whole(name, 1)).map(|values| values[0]);
    assert_eq!(vector("score.weight").unwrap(), 1.0);
    assert_eq!(vector("model.norm.weight").unwrap(), 2.0);
    assert!(vector("x").unwrap_err().to_string().contains("is also stored as"));
    assert_eq!(weights.unused(), ["model.x", "x"]);
}

fn leaked(name: String) -> &'static str {
    name.leak()
}

#[test]
fn wrapper_prefixes_in_tensor_names_are_ignored() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("model.safetensors");
    let plain = ["model.embed_tokens.weight", "model.layers.0.mlp.up_proj.weight", "model.norm.weight", "score.weight"];
    for wrapped in [
        plain,
        ["embed_tokens.weight", "layers.0.mlp.up_proj.weight", "norm.weight", "score.weight"],
        ["embed_tokens.weight", "layers.0.mlp.up_proj.weight", "norm.weight", "model.score.weight"],
        plain.map(|name| leaked(format!("module.{name}"))),
        plain.map(|name| leaked(format!("model.{name}"))),
        plain.map(|name| leaked(format!("_orig_mod.{name}"))),
        plain.map(|name| leaked(format!("module._orig_mod.{name}"))),
        plain.map(|name| leaked(format!("base_model.model.{name}"))),
        plain.map(|name| leaked(format!("reward_model.{name}"))),
        plain
            .map(|name| leaked(name.replace("layers.0.", "layers.0._fsdp_wrapped_module._checkpoint_wrapped_module."))),
        plain.map(|name| leaked(name.replace("model.", "backbone."))),
    ] {
        let tensors: Vec<_> = (1u8..).zip(wrapped).collect();
        let tensors: Vec<_> = tensors
            .iter()
            .map(|&(value, name)| (name, Dtype::F32, &[1usize][..], encode(Dtype::F32, [f32::from(value)])))
            .collect();
        let weights = Weights::open(&[write(&path, &tensors)]).unwrap();
        let read = plain.map(|name| weights.vector(&VectorSlice::whole(name, 1)).unwrap()[0]);
        assert_eq!((read, weights.unused().len()), ([1.0, 2.0, 3.0, 4.0], 0), "{wrapped:?}");
    }
}

#[test]
fn a_missing_tensor_error_lists_the_tensors_present() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("model.safetensors");
    let missing = |names: &[&str], wanted: &str| {
        let tensors: Vec<_> = names.iter().map(|&name| (name, Dtype::F32, &[1usize][..], vec![0; 4])).collect();
        let weights = Weights::open(&[write(&path, &tensors)]).unwrap();
        weights.vector(&VectorSlice::whole(wanted, 1)).unwrap_err().to_string()
    };

    let language_model =
        ["lm_head.weight", "model.embed_tokens.weight", "model.layers.0.a", "model.layers.0.b", "model.norm.weight"];
    let message = missing(&language_model, "score.weight");
    assert!(
        message.contains("; there are lm_head.weight, model.embed_tokens.weight, model.norm.weight, "),
        "{message}"
    );
    assert!(message.contains("a language model without a reward head") && message.contains("assay fit"), "{message}");

    let message = missing(&language_model, "model.layers.0.c");
    assert!(
        message.contains("there are model.layers.0.a, model.layers.0.b, ") && !message.contains("assay fit"),
        "{message}"
    );

    let message = missing(&["a", "b", "c", "d", "e", "f", "g", "h", "score.0.weight"], "score.weight");
    assert!(message.contains("there are score.0.weight, a, b, c, d, e and 3 more"), "{message}");
}

#[test]
fn an_adapter_that_is_not_merged_is_refused() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("model.safetensors");
    let names = ["model.layers.0.q_proj.weight", "model.layers.0.q_proj.lora_A.default.weight"];
    let tensors = names.map(|name| (name, Dtype::F32, &[1usize][..], vec![0; 4]));
    let error = Weights::open(&[write(&path, &tensors)]).unwrap().check_merged().unwrap_err().to_string();
    assert!(error.contains("lora_A") && error.contains("merge_and_unload"), "{error}");
}

#[test]
fn leftover_adapter_and_value_head_tensors_get_a_hint() {
    let folder = tempfile::tempdir().unwrap();
    for (name, hint) in [
        ("model.layers.0.self_attn.q_proj.base_layer.weight", "merge_and_unload"),
        ("score.modules_to_save.default.weight", "merge_and_unload"),
        ("v_head.summary.weight", "score.weight"),
        ("value_head.weight", "score.weight"),
    ] {
        let path = write(&folder.path().join("m"), &[(name, Dtype::F32, &[1], encode(Dtype::F32, [1.0]))]);
        let error = Weights::open(&[path]).unwrap().vector(&VectorSlice::whole("score.weight", 1)).unwrap_err();
        assert!(error.to_string().contains(hint), "{error}");
    }
}

#[test]
fn a_file_that_was_cut_off_is_refused_wherever_it_was_cut() {
    let folder = tempfile::tempdir().unwrap();
    let path = write(
        &folder.path().join("model.safetensors"),
        &[("a", Dtype::F32, &[3], vec![0; 12]), ("b", Dtype::BF16, &[2, 2], vec![0; 8])],
    );
    let whole = std::fs::read(&path).unwrap();

    for length in 0..whole.len() {
        std::fs::write(&path, &whole[..length]).unwrap();
        let error = Weights::open(std::slice::from_ref(&path)).err().unwrap().to_string();
        assert!(error.starts_with(&path.display().to_string()), "{length}: {error}");
        if length >= whole.len() - 8 {
            assert!(error.contains("the file is truncated") && error.contains("tensor b"), "{length}: {error}");
        }
    }

    std::fs::write(&path, &whole).unwrap();
    let weights = Weights::open(std::slice::from_ref(&path)).unwrap();

    // truncated while it is open
    std::fs::write(&path, &whole[..whole.len() - 1]).unwrap();
    assert!(weights.vector(&VectorSlice::whole("a", 3)).is_ok());
    let error = tensor_problem(weights.matrix("b", [2, 2]).unwrap_err(), "b");
    assert!(error.contains("cannot be read"), "{error}");
}

#[test]
fn malformed_and_inconsistent_headers_are_refused() {
    let check_refused = |header: &str, length: Option<u64>, expected: &str| {
        let (_folder, path) = write_raw(header, length.unwrap_or(header.len() as u64), 64);
        let error = Weights::open(std::slice::from_ref(&path)).err().unwrap_or_else(|| panic!("{header} was taken"));
        let message = error.to_string();
        assert!(message.starts_with(&path.display().to_string()) && message.contains(expected), "{header}: {message}");
    };

    for length in [u64::MAX, u64::MAX - 7, 1 << 63, 1 << 40, 100_000_001, 67] {
        check_refused("{}", Some(length), "the header claims");
    }
    for text in ["", "{", "[]", "3", "\u{0}\u{0}", "{\"a\": 1}", "{\"a\": {}}"] {
        check_refused(text, None, "malformed header");
    }

    let tensor = |dtype: &str, shape: &str, offsets: &str| {
        format!(r#"{{"dtype":"{dtype}","shape":{shape},"data_offsets":{offsets}}}"#)
    };
    let with_one = |tensor: String| format!(r#"{{"a":{tensor}}}"#);
    let with_two = |a: String, b: String| format!(r#"{{"a":{a},"b":{b}}}"#);
    let good = tensor("F32", "[2]", "[0,8]");

    for header in [
        with_one(tensor("F99", "[2]", "[0,8]")),
        with_one(tensor("F32", "[-2]", "[0,8]")),
        with_one(tensor("F32", "[2.5]", "[0,8]")),
        with_one(tensor("F32", "[2]", "[-8,0]")),
        with_one(tensor("F32", "[2]", "[0,9]")),
        with_one(tensor("F32", "[2]", "[8,0]")),
        with_one(tensor("F32", "[2]", "[0]")),
        with_one(tensor("F32", "[3]", "[0,8]")),
        with_one(tensor("F4", "[3]", "[0,2]")),
        with_one(tensor("F32", "[4294967296,4294967296]", "[0,0]")),
        with_one(tensor("F32", "[4294967296,4294967296]", "[8,0]")),
        with_one(tensor("F32", "[9223372036854775808,2]", "[0,18446744073709551615]")),
        with_one(tensor("BF16", "[9223372036854775807]", "[0,18446744073709551614]")),
        with_one(tensor("F32", "[18446744073709551616]", "[0,8]")),
        with_two(good.clone(), good.clone()),
        with_two(good.clone(), tensor("F32", "[2]", "[4,12]")),
        with_two(good.clone(), tensor("F32", "[2]", "[16,24]")),
    ] {
        check_refused(&header, None, "");
    }
    check_refused(&with_two(good, tensor("F32", "[15]", "[8,68]")), None, "tensor b: ends at byte");
}

#[test]
fn files_that_cannot_be_read_are_named() {
    let folder = tempfile::tempdir().unwrap();
    for path in [folder.path().join("absent.safetensors"), folder.path().to_owned()] {
        let error = Weights::open(std::slice::from_ref(&path)).err().unwrap().to_string();
        assert!(error.starts_with(&path.display().to_string()), "{error}");
    }
    let error = Weights::open(&[]).unwrap().vector(&VectorSlice::whole("a", 1)).unwrap_err().to_string();
    assert!(error.starts_with("tensor a is in none of the checkpoint's 0 file(s) of weights"), "{error}");
}

/// Checks that any header results in readable tensors, or in an error that names the file.
fn check_no_panic(header: &[u8], length: u64) {
    let (_folder, path) = write_raw(header, length, 40);
    match Weights::open(std::slice::from_ref(&path)) {
        Ok(weights) => {
            for (name, entry) in &weights.tensors {
                match entry.stored.shape[..] {
                    [len] => drop(weights.vector(&VectorSlice::whole(name, len))),
                    [rows, columns] => drop(weights.matrix(name, [rows, columns])),
                    _ => {}
                }
            }
        }
        Err(error) => assert!(error.to_string().starts_with(&path.display().to_string()), "{error}"),
    }
}

proptest! {
    #[test]
    fn arbitrary_headers_do_not_panic(bytes in prop::collection::vec(any::<u8>(), 0..60), length in any::<u64>()) {
        check_no_panic(&bytes, bytes.len() as u64);
        check_no_panic(&bytes, length);
    }

    #[test]
    fn bad_headers_do_not_panic(damage in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..6)) {
        let mut header = br#"{"a":{"dtype":"F32","shape":[2,3],"data_offsets":[0,24]},"b":{"dtype":"BF16","shape":[8],"data_offsets":[24,40]}}"#.to_vec();
        for (index, byte) in damage {
            let position = index.index(header.len());
            // usually replaces a digit with another digit
            header[position] = if header[position].is_ascii_digit() && byte < 200 { b'0' + byte % 10 } else { byte };
        }
        check_no_panic(&header, header.len() as u64);
    }

    #[test]
    fn arbitrary_shapes_and_offsets_do_not_panic(
        dtype in prop::sample::select(vec!["F32", "F16", "BF16", "I32", "F4", "BOOL"]),
        shape in prop::collection::vec(prop_oneof![0u64..5, any::<u64>()], 0..4),
        (from, to) in (prop_oneof![0u64..50, any::<u64>()], prop_oneof![0u64..50, any::<u64>()]),
    ) {
        let header = format!(r#"{{"a":{{"dtype":"{dtype}","shape":{shape:?},"data_offsets":[{from},{to}]}}}}"#);
        check_no_panic(header.as_bytes(), header.len() as u64);
    }
}

#[test]
fn an_adapter_may_update_the_reward_head() {
    let data = |values: &[f32]| encode(Dtype::F32, values.iter().copied());
    let stored = encode(Dtype::BF16, [1.0, 2.0, 3.0]);
    let (folder, mut weights) = checkpoint(&[("score.weight", Dtype::BF16, &[1, 3], stored)]);

    let name = |part: &str| format!("base_model.model.score.lora_{part}.weight");
    let a = name("A");
    let b = name("B");
    let tensors: [(&str, Dtype, &[usize], _); 2] = [
        (&a, Dtype::F32, &[2, 3], data(&[1.0, 0.0, 1.0, 0.0, 1.0, 1.0])),
        (&b, Dtype::F32, &[1, 2], data(&[1.0, 4.0])),
    ];
    write(&folder.path().join("adapter_model.safetensors"), &tensors);

    let config = r#"{"peft_type": "LORA", "lora_alpha": 4}"#;
    std::fs::write(folder.path().join("adapter_config.json"), config).unwrap();
    let files = crate::WeightFiles::default().with_adapter(folder.path(), crate::AdapterMode::Merged);
    let config = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/golden/qwen3/config.json");
    let config = crate::Config::parse(&config, &std::fs::read_to_string(&config).unwrap()).unwrap();

    weights.adapt(&ModelShard::new(&config, 0, 1).unwrap(), &files.adapters[0]).unwrap();

    // the scale is 4 / 2
    assert_eq!(weights.matrix("score.weight", [1, 3]).unwrap(), [3.0, 10.0, 13.0]);
    // a sum may need more than 16 bits
    let merged = weights.matrix_as_stored("score.weight", [1, 3]).unwrap();
    assert!(matches!(merged, WeightValues::F32(values) if values == [3.0, 10.0, 13.0]));
}

#[test]
fn matrices_of_an_adapter_in_another_dtype_are_refused_by_name() {
    let config = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/golden/qwen3/config.json");
    let config = crate::Config::parse(&config, &std::fs::read_to_string(&config).unwrap()).unwrap();
    let [a, b] = ["A", "B"].map(|part| format!("base_model.model.score.lora_{part}.weight"));

    for dtype in [Dtype::I32, Dtype::F64, Dtype::F8_E4M3] {
        let (folder, mut weights) = checkpoint(&[("score.weight", Dtype::F32, &[1, 3], vec![0; 12])]);
        let tensors: [(&str, Dtype, &[usize], _); 2] =
            [(&a, dtype, &[1, 3], vec![0; 3 * dtype.bitsize() / 8]), (&b, Dtype::F32, &[1, 1], vec![0; 4])];
        write(&folder.path().join("adapter_model.safetensors"), &tensors);
        std::fs::write(folder.path().join("adapter_config.json"), r#"{"peft_type": "LORA", "lora_alpha": 4}"#).unwrap();

        let files = crate::WeightFiles::default().with_adapter(folder.path(), crate::AdapterMode::Merged);
        let error =
            weights.adapt(&ModelShard::new(&config, 0, 1).unwrap(), &files.adapters[0]).unwrap_err().to_string();
        for part in ["adapter_model.safetensors", &a, &format!("dtype is {dtype}, expected F32, F16 or BF16")] {
            assert!(error.contains(part), "{error}");
        }
    }
}

#[test]
fn a_loaded_matrix_is_shared_while_in_use() {
    let tensors = || vec![("m", Dtype::F32, &[2usize, 2][..], encode(Dtype::F32, [1.0, 2.0, 3.0, 4.0]))];
    let (folder, weights) = checkpoint(&tensors());
    let reopened = Weights::open(&[folder.path().join("model.safetensors")]).unwrap();
    let slice = |rows: Range<usize>| MatrixSlice { name: "m".into(), shape: [2, 2], rows: rows.into(), columns: 0..2 };

    assert!(!weights.is_loaded(&slice(0..2)).unwrap());
    let first = weights.shared_packed(&slice(0..2), 1).unwrap();
    assert!(Arc::ptr_eq(&first, &reopened.shared_packed(&slice(0..2), 1).unwrap()));
    assert!(reopened.is_loaded(&slice(0..2)).unwrap() && !reopened.is_loaded(&slice(0..1)).unwrap());

    // another file with the same name and content
    let (_folder, other) = checkpoint(&tensors());
    assert!(!Arc::ptr_eq(&first, &other.shared_packed(&slice(0..2), 1).unwrap()));

    drop(first);
    assert!(!weights.is_loaded(&slice(0..2)).unwrap());
}

#[test]
fn a_merged_matrix_is_shared_only_with_the_same_update() {
    let (folder, base) = checkpoint(&[("m", Dtype::F32, &[1, 1][..], encode(Dtype::F32, [1.0]))]);
    let slice = MatrixSlice { name: "m".into(), shape: [1, 1], rows: (0..1).into(), columns: 0..1 };
    let merged = |a: f32, b: f64| {
        let mut weights = Weights::open(&[folder.path().join("model.safetensors")]).unwrap();
        weights.updates.insert("m".to_owned(), LowRank::new(vec![a], vec![b], 1));
        weights.shared_packed(&slice, 1).unwrap()
    };

    let first = merged(2.0, 3.0);
    assert!(Arc::ptr_eq(&first, &merged(2.0, 3.0)));
    for other in [merged(2.5, 3.0), merged(2.0, 3.5), base.shared_packed(&slice, 1).unwrap()] {
        assert!(!Arc::ptr_eq(&first, &other));
    }
}
