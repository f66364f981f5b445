//! Compares every kernel with float64 on random numbers. The same checks run on a GPU and on the CPU that emulates one.
//!
//! Each check generates inputs in the device's dtype, computes the expected result in float64, and compares. The shapes
//! cover edge cases: rows that do not fill a tile, windows, shared prefixes.

mod attention;
mod cache;
mod delta_rule;
pub(crate) mod int8;
mod labels;
mod lora;
mod rows;

use std::fmt;

use architecture::Dtype;
use batch::{PackedBatch, Segment};

use self::attention::AttentionCase;
use self::labels::LABEL_CASES;
use self::rows::{NormCase, RopeCase};
#[cfg(feature = "cuda")]
use crate::compute::AttentionKernel;
use crate::device::kernels::{Kernels, MAX_HIDDEN};
use crate::device::{Device, DeviceAddress, Memory, hash};
use crate::error::Result;
use crate::numbers::{from_bytes, to_bytes};

/// The result of a check.
#[derive(Debug, Clone, serde::Serialize)]
pub struct Check {
    /// The kernel and its input.
    pub name: String,
    /// Largest difference from float64.
    pub worst: f64,
    /// Largest absolute value of the reference.
    pub largest: f64,
    /// Upper limit of `worst` / `largest`.
    pub tolerance: f64,
}

impl Check {
    /// Returns true if the error is within the tolerance.
    pub fn holds(&self) -> bool {
        self.worst <= self.tolerance * self.largest
    }
}

impl fmt::Display for Check {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let limit = self.tolerance * self.largest;
        if limit == 0.0 {
            return write!(f, "{}: found {}, expected none", self.name, self.worst);
        }
        write!(f, "{}: the error is {:.2e}, at most {limit:.2e} is allowed", self.name, self.worst)
    }
}

/// Returns the maximum difference, relative to the largest number.
pub(crate) fn tolerance(dtype: Dtype) -> f64 {
    if dtype == Dtype::F32 { 1e-5 } else { 2e-2 }
}

/// Returns the tolerance of a kernel. Attention has a lower one in 16 bits, where its error reaches 0.0044 and a missing
/// soft cap of 50 gives about 0.008. Logits are f32 in every dtype, but tensor cores truncate their sums.
fn kernel_tolerance(kernel: &str, dtype: Dtype) -> f64 {
    match kernel {
        "attention" => tolerance(dtype).min(8e-3),
        "labels" => tolerance(dtype).min(1e-4),
        _ => tolerance(dtype),
    }
}

/// Runs all checks on a device, or those whose names start with one of `only`.
///
/// # Errors
/// If the device fails.
pub(crate) fn run(device: &dyn Device, only: &[&str]) -> Result<Vec<Check>> {
    let test_device = TestDevice { device };
    let is_selected = |kernel: &str| only.is_empty() || only.iter().any(|prefix| kernel.starts_with(prefix));

    let mut results = Vec::new();
    for check in all_checks().into_iter().filter(|check| is_selected(check.kernel)) {
        let comparisons = (check.run)(&test_device)?;
        results.extend(comparisons.iter().map(|comparison| comparison.evaluate(check.kernel, device.dtype())));
    }
    Ok(results)
}

/// Checks one kernel of attention, quickly enough for every load.
///
/// # Errors
/// If the device fails.
#[cfg(feature = "cuda")]
pub(crate) fn attention_at_load(device: &dyn Device, head_dim: usize, kernel: AttentionKernel) -> Result<Check> {
    Ok(TestDevice { device }.check_short_window(head_dim, kernel)?.evaluate("attention", device.dtype()))
}

/// A check of a kernel with one set of parameters.
struct KernelCheck {
    kernel: &'static str,
    run: Box<RunCheck>,
}

type RunCheck = dyn Fn(&TestDevice<'_>) -> Result<Vec<KernelComparison>>;

impl KernelCheck {
    fn new(kernel: &'static str, run: impl Fn(&TestDevice<'_>) -> Result<Vec<KernelComparison>> + 'static) -> Self {
        Self { kernel, run: Box::new(run) }
    }
}

fn all_checks() -> Vec<KernelCheck> {
    let mut checks = vec![
        KernelCheck::new("embedding", |device| device.check_embed()),
        KernelCheck::new("gated", |device| device.check_gated("gelu", true)),
        KernelCheck::new("gated", |device| device.check_gated("silu", false)),
        KernelCheck::new("gather", |device| device.check_gather()),
        KernelCheck::new("delta rule", |device| device.check_delta_rule(16, 32)),
        KernelCheck::new("delta rule", |device| device.check_delta_rule(128, 128)),
        KernelCheck::new("delta rule", |device| device.check_cached_states(16, 32)),
        KernelCheck::new("delta rule", |device| device.check_cached_states(128, 64)),
        KernelCheck::new("lora", |device| device.check_lora(200)),
        KernelCheck::new("lora", |device| device.check_lora(4608)),
        KernelCheck::new("matmul", |device| device.check_matmul(70, 192, 128)),
        KernelCheck::new("matmul", |device| device.check_matmul(1, 64, 256)),
    ];

    for case in [
        NormCase { name: "plain", hidden: 1032, parts: 1, with_residual: false, with_branch_norm: false },
        NormCase { name: "residual", hidden: 1032, parts: 1, with_residual: true, with_branch_norm: false },
        NormCase { name: "branch", hidden: 1032, parts: 1, with_residual: true, with_branch_norm: true },
        NormCase { name: "2 parts", hidden: 1032, parts: 2, with_residual: true, with_branch_norm: true },
        NormCase { name: "4 parts", hidden: 1032, parts: 4, with_residual: true, with_branch_norm: true },
        NormCase { name: "widest", hidden: MAX_HIDDEN, parts: 2, with_residual: true, with_branch_norm: true },
    ] {
        checks.push(KernelCheck::new("norm", move |device| device.check_norm(case)));
    }

    for case in [
        RopeCase { head_dim: 64, rotated: 64, biased: false, normed: false },
        RopeCase { head_dim: 128, rotated: 128, biased: false, normed: true },
        RopeCase { head_dim: 256, rotated: 256, biased: true, normed: false },
        RopeCase { head_dim: 80, rotated: 80, biased: true, normed: true },
        RopeCase { head_dim: 256, rotated: 64, biased: false, normed: true },
        RopeCase { head_dim: 64, rotated: 16, biased: true, normed: true },
    ] {
        checks.push(KernelCheck::new("rope", move |device| device.check_rope(case)));
    }

    checks.extend(LABEL_CASES.map(|case| KernelCheck::new("labels", move |device| device.check_labels(case))));
    checks.extend(attention_checks());
    checks
}

fn attention_checks() -> Vec<KernelCheck> {
    let mut checks = Vec::new();

    // the scores are far below 50, so each kernel also has a case with a cap that changes them
    for case in [
        AttentionCase { head_dim: 64, window: 0, soft_cap: 0.0, biased: false },
        AttentionCase { head_dim: 64, window: 24, soft_cap: 2.0, biased: true },
        AttentionCase { head_dim: 128, window: 0, soft_cap: 50.0, biased: false },
        AttentionCase { head_dim: 128, window: 70, soft_cap: 0.0, biased: true },
        AttentionCase { head_dim: 128, window: 40, soft_cap: 2.0, biased: false },
        AttentionCase { head_dim: 256, window: 0, soft_cap: 0.0, biased: true },
        AttentionCase { head_dim: 256, window: 40, soft_cap: 2.0, biased: false },
        AttentionCase { head_dim: 80, window: 33, soft_cap: 2.0, biased: true },
    ] {
        checks.push(KernelCheck::new("attention", move |device| device.check_attention(case)));
    }
    // the window ends inside the first page
    for (head_dim, window) in [(64, 0), (128, 100), (256, 0), (20, 100)] {
        let case = AttentionCase { head_dim, window, soft_cap: 0.0, biased: false };
        checks.push(KernelCheck::new("attention", move |device| device.check_cached_pages(case)));
    }
    for window in [0, 4096] {
        checks.push(KernelCheck::new("attention", move |device| device.check_long_attention(window)));
    }
    checks
}

/// The output of a kernel and the expected output.
struct KernelComparison {
    name: String,
    computed: Vec<f64>,
    reference: Vec<f64>,
}

impl KernelComparison {
    fn new(name: impl Into<String>, computed: Vec<f64>, reference: Vec<f64>) -> Self {
        Self { name: name.into(), computed, reference }
    }

    /// Creates a comparison that passes if `holds` is true.
    fn condition(name: &str, holds: bool) -> Self {
        Self::new(name, vec![f64::from(u8::from(holds))], vec![1.0])
    }

    /// Creates a comparison that passes if a count of wrong results is zero.
    fn none_of(name: &str, count: usize) -> Self {
        Self::new(name, vec![count as f64], vec![0.0])
    }

    fn evaluate(&self, kernel: &str, dtype: Dtype) -> Check {
        let length_error = if self.computed.len() == self.reference.len() { 0.0 } else { f64::INFINITY };
        let difference = |(x, y): (&f64, &f64)| if x.is_finite() { (x - y).abs() } else { f64::INFINITY };
        Check {
            name: format!("{kernel} {}, {dtype}", self.name),
            worst: self.computed.iter().zip(&self.reference).map(difference).fold(length_error, f64::max),
            largest: self.reference.iter().map(|x| x.abs()).fold(0.0, f64::max),
            tolerance: kernel_tolerance(kernel, dtype),
        }
    }
}

/// Generates random inputs on a device and reads outputs.
#[derive(Clone, Copy)]
struct TestDevice<'a> {
    device: &'a dyn Device,
}

/// A random matrix, rounded to the device's dtype, on the host and on the device.
struct Sample {
    values: Vec<f64>,
    memory: Memory,
}

impl Sample {
    fn address(&self) -> DeviceAddress {
        self.memory.address()
    }
}

/// Returns a pseudo-random number in -1/2 .. 1/2 for a seed and a counter.
fn uniform(seed: u64, counter: u64) -> f64 {
    f64::from(hash::uniform(seed, counter)) - 0.5
}

impl TestDevice<'_> {
    fn kernels(&self) -> Kernels<'_> {
        Kernels { device: self.device }
    }

    /// Generates numbers of the device's dtype in a range of the width `scale` around 0.
    fn random(&self, seed: u64, count: usize, scale: f64) -> Result<Sample> {
        let dtype = self.device.dtype();
        let values: Vec<f32> = (0..count).map(|i| dtype.round((uniform(seed, i as u64) * scale) as f32)).collect();
        let memory = self.upload(&to_bytes(dtype, values.iter().copied()))?;
        Ok(Sample { values: values.into_iter().map(f64::from).collect(), memory })
    }

    /// Generates f32 numbers around 1, like the weights of a norm.
    fn random_f32(&self, seed: u64, count: usize) -> Result<Sample> {
        let values: Vec<f32> = (0..count).map(|i| uniform(seed, i as u64) as f32 + 1.0).collect();
        let memory = self.upload_f32(&values)?;
        Ok(Sample { values: values.into_iter().map(f64::from).collect(), memory })
    }

    fn upload(&self, bytes: &[u8]) -> Result<Memory> {
        let memory = self.device.allocate(bytes.len())?;
        self.device.upload(memory.address(), bytes)?;
        Ok(memory)
    }

    fn upload_words(&self, words: &[u32]) -> Result<Memory> {
        self.upload(&words.iter().flat_map(|word| word.to_ne_bytes()).collect::<Vec<_>>())
    }

    fn upload_f32(&self, values: &[f32]) -> Result<Memory> {
        self.upload(&to_bytes(Dtype::F32, values.iter().copied()))
    }

    /// Allocates `count` numbers of the device's dtype.
    fn allocate(&self, count: usize) -> Result<Memory> {
        self.device.allocate(count * self.device.dtype().size())
    }

    /// Downloads `count` numbers of the device's dtype.
    fn download(&self, memory: &Memory, count: usize) -> Result<Vec<f64>> {
        self.download_as(self.device.dtype(), memory.address(), count)
    }

    fn download_as(&self, dtype: Dtype, from: DeviceAddress, count: usize) -> Result<Vec<f64>> {
        let mut bytes = vec![0; count * dtype.size()];
        self.device.download(from, &mut bytes)?;
        Ok(from_bytes(dtype, &bytes).into_iter().map(f64::from).collect())
    }

    /// Returns the only comparison of a check: that of `output` with `reference`.
    fn compare(&self, name: impl Into<String>, output: &Memory, reference: Vec<f64>) -> Result<Vec<KernelComparison>> {
        Ok(vec![KernelComparison::new(name, self.download(output, reference.len())?, reference)])
    }
}

/// Returns x / rms(x) * weight.
fn rms_norm(x: &[f64], weight: &[f64]) -> Vec<f64> {
    let mean = x.iter().map(|x| x * x).sum::<f64>() / x.len() as f64;
    let scale = 1.0 / (mean + 1e-6).sqrt();
    x.iter().zip(weight).map(|(x, w)| x * scale * w).collect()
}

/// Returns a prefix tree with a long root, a short branch, leaves that cross tiles and blocks of keys, and separate
/// conversations.
fn sample_tree() -> PackedBatch {
    batch_of_segments(&[
        (75, None),
        (18, Some(0)),
        (130, Some(1)),
        (1, Some(1)),
        (61, Some(0)),
        (100, None),
        (64, None),
    ])
}

/// Returns a batch with segments of these lengths and parents.
fn batch_of_segments(segments: &[(usize, Option<usize>)]) -> PackedBatch {
    let mut batch = PackedBatch::default();
    for (index, &(len, parent)) in segments.iter().enumerate() {
        let start = batch.tokens.len();
        batch.tokens.extend(0..len as u32);
        let position =
            parent.map_or(0, |parent: usize| batch.segments[parent].position + batch.segments[parent].rows.len());
        batch.segments.push(Segment { rows: start..start + len, position, parent, adapter: 0 });
        batch.ends.push(index);
    }
    batch
}
