//! Matmuls with weights by cuBLASLt. Each shape of weights has one order of additions, so that the bits of a row do not
//! depend on the number of rows.
//!
//! Algorithms are selected by trial, with the library and GPU that run the model, because their order of additions is
//! not documented:
//! - The reference is the first algorithm suggested for a full step that does not split the depth, and that gives a row
//!   of random numbers the same bits in steps of every size up to 8,192 rows.
//! - Small steps would leave most of the GPU idle with the tiles of the reference. For them, the fastest suggested
//!   algorithm with the same bits as the reference is used.
//! - Matmuls that leave multiprocessors to NCCL may add in another order, even with the same algorithm. For them, the
//!   first suggested algorithm that still has the bits of the reference is used.
//!
//! The number of rows is padded to whole tiles, so there are few sizes to try.
//!
//! If varying bits are allowed, results that are close count as the same. If no algorithm accepts all sizes then, the
//! library suggests one for each.
//!
//! Sums in int8 are exact, so they need no trial, and the library suggests an algorithm for each size.

#[cfg(feature = "trial")]
mod algorithms;
mod preload;
mod tester;

use std::collections::HashMap;
use std::ops::RangeInclusive;
use std::sync::Arc;

use architecture::Dtype;
use parking_lot::Mutex;

use self::tester::AlgorithmTester;
use super::cublaslt::{self, CublasLt, MatmulAddresses, MatmulShape, Suggestion, WORKSPACE_BYTES};
use super::{CudaDevice, Gpu, failed};
use crate::compute::Compute;
use crate::device::{DeviceAddress, Matrix, Memory, WeightShape};
use crate::error::{Error, Result};
use crate::footprint::{MATMUL_ROWS, max_matmul_rows};
use crate::weights::MatrixFormat;

/// cuBLASLt on one GPU, for the stream of one rank.
pub(super) struct Matmuls {
    library: CublasLt,
    workspace: Memory,
    dtype: Dtype,
    format: MatrixFormat,
    /// Maximum number of rows of a step, padded to whole tiles.
    step_rows: usize,
    /// Maximum number of rows in the trial of algorithms.
    max_rows: usize,
    /// Number of multiprocessors for matmuls while ranks communicate. None if NCCL has no reserved ones.
    multiprocessors_beside_nccl: Option<usize>,
    allow_varying_bits: bool,
    choices: Arc<ChoiceCache>,
}

/// The selected algorithms on one GPU, shared by all ranks and models of the process.
#[derive(Default)]
pub(super) struct ChoiceCache(Mutex<HashMap<ChoiceKey, Choice>>);

/// Everything that the selection of algorithms depends on.
#[derive(PartialEq, Eq, Hash)]
struct ChoiceKey {
    format: MatrixFormat,
    shape: WeightShape,
    max_rows: usize,
    multiprocessors_beside_nccl: Option<usize>,
    allow_varying_bits: bool,
}

/// The operands of a matmul: `out` [rows, output] = `x` [rows, input] times the transposed weights [output, input].
#[derive(Clone, Copy)]
pub(super) struct Operands {
    pub(super) matrix: Matrix,
    pub(super) x: DeviceAddress,
    pub(super) rows: usize,
    pub(super) out: DeviceAddress,
    /// True if communication between ranks may run at the same time.
    pub(super) is_beside_nccl: bool,
}

/// An algorithm for matmuls of several sizes.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Algorithm {
    /// The same one for all sizes.
    Fixed(cublaslt::Algorithm),
    /// The library's first suggestion for each size.
    BySize,
}

/// The selected algorithms for a shape of weights.
#[derive(Debug, Clone, Copy)]
struct Choice {
    /// Algorithm for any number of rows.
    reference: Algorithm,
    /// Algorithms for small steps, with the same bits as the reference.
    small: [Algorithm; SMALL_STEPS.len()],
    /// Algorithm for any number of rows on the multiprocessors that NCCL leaves, with the same bits as the reference.
    beside_nccl: Option<Algorithm>,
    /// Hash of results, which identifies the order of additions.
    bits: u32,
    /// Number of rows up to which each size has run once.
    preloaded_rows: usize,
}

/// Numbers of rows for which algorithms are requested: a full step first, smaller ones if none of its algorithms
/// passes. They do not depend on the budget of steps, because a change of the budget must not change the bits.
const CHOICE_ROWS: [usize; 3] = [8192, 1024, 128];
/// Number of rows for which algorithms beside NCCL are requested: one of the two parts of a full step.
const PART_ROWS: usize = 4096;
/// Minimum number of rows of the step with which other numbers of rows are compared.
const MIN_TRIAL_ROWS: usize = 8192;

/// Maximum numbers of rows of the small steps that have their own algorithms. Each range begins after the previous one.
const SMALL_STEPS: [usize; 5] = [128, 256, 512, 1024, 2048];
/// Number of suggested algorithms that are tried for a small step. The library returns the fastest first.
const SMALL_STEP_CANDIDATES: usize = 4;

// === impl Choice ===

impl Choice {
    /// Returns the algorithm for a matmul.
    fn algorithm(&self, operands: &Operands) -> &Algorithm {
        if let Some(algorithm) = &self.beside_nccl
            && operands.is_beside_nccl
        {
            return algorithm;
        }

        let small = self.small.iter().zip(SMALL_STEPS).find(|&(_, max_rows)| operands.rows <= max_rows);
        small.map_or(&self.reference, |(algorithm, _)| algorithm)
    }
}

// === impl Matmuls ===

impl Matmuls {
    /// Creates the matmuls of a rank. They leave `nccl_multiprocessors` multiprocessors free while ranks communicate.
    pub(super) fn new(gpu: &Gpu, compute: &Compute, nccl_multiprocessors: Option<usize>) -> Result<Self> {
        let Compute { dtype, step_tokens, .. } = *compute;
        gpu.bind()?;
        Ok(Self {
            library: CublasLt::new(gpu.context.ordinal())?,
            workspace: gpu.allocate(WORKSPACE_BYTES)?,
            dtype,
            format: MatrixFormat::of_projections(compute),
            step_rows: max_matmul_rows(compute),
            max_rows: step_tokens.max(MIN_TRIAL_ROWS).next_multiple_of(MATMUL_ROWS),
            multiprocessors_beside_nccl: nccl_multiprocessors
                .map(|count| other_multiprocessors(gpu, count))
                .transpose()?,
            allow_varying_bits: compute.gpu.allow_varying_bits,
            choices: gpu.choices(),
        })
    }

    /// Enqueues a matmul. `x` and `out` must be padded to whole tiles of rows. The content of the padding does not
    /// matter.
    pub(super) fn multiply(&self, device: &CudaDevice, operands: Operands) -> Result<()> {
        let Operands { matrix: Matrix { output, input, .. }, rows, .. } = operands;
        if rows == 0 {
            return Ok(());
        }

        let choice = self.choice(device, WeightShape { output, input })?;
        self.run(device, operands, choice.algorithm(&operands))
    }

    /// Returns a hash of the results for these shapes of weights. Machines with the same hash use the same order of
    /// additions. It is 0 if bits may vary, because replicas must agree on it.
    pub(super) fn fingerprint(&self, device: &CudaDevice, shapes: &[WeightShape]) -> Result<u32> {
        let mut bytes = Vec::new();
        for &shape in shapes {
            bytes.extend(self.choice(device, shape)?.bits.to_le_bytes());
        }
        Ok(if self.allow_varying_bits { 0 } else { fnv1a_32(&bytes) })
    }

    /// Returns the algorithms for a shape. The first call selects them while other ranks on the GPU wait, because a
    /// trial needs memory.
    fn choice(&self, device: &CudaDevice, shape: WeightShape) -> Result<Choice> {
        let key = self.choice_key(shape);
        if let Some(choice) = self.choices.0.lock().get(&key) {
            return Ok(*choice);
        }

        // the library loads kernels at their first use; the turn comes first, because steps need the lock
        let _turn = device.gpu().context.take_turn();
        let mut choices = self.choices.0.lock();
        if let Some(choice) = choices.get(&key) {
            return Ok(*choice);
        }

        let choice = self.choose(device, shape)?;
        choices.insert(key, choice);
        Ok(choice)
    }

    fn choice_key(&self, shape: WeightShape) -> ChoiceKey {
        ChoiceKey {
            format: self.format,
            shape,
            max_rows: self.max_rows,
            multiprocessors_beside_nccl: self.multiprocessors_beside_nccl,
            allow_varying_bits: self.allow_varying_bits,
        }
    }

    fn choose(&self, device: &CudaDevice, shape: WeightShape) -> Result<Choice> {
        if self.format == MatrixFormat::Int8 {
            let any = Algorithm::BySize;
            let beside_nccl = self.multiprocessors_beside_nccl.map(|_| any);
            return Ok(Choice {
                reference: any,
                small: [any; SMALL_STEPS.len()],
                beside_nccl,
                bits: 0,
                preloaded_rows: 0,
            });
        }

        let tester = AlgorithmTester::new(self, device, shape)?;
        let reference = self.find_reference(&tester, shape)?;
        let bits = tester.bits()?;

        let mut small = [reference; SMALL_STEPS.len()];
        let mut min_rows = 1;
        for (algorithm, max_rows) in small.iter_mut().zip(SMALL_STEPS) {
            *algorithm = self.find_fastest(&tester, shape, reference, min_rows..=max_rows)?;
            min_rows = max_rows + 1;
        }

        let tester = tester.beside_nccl();
        let find_beside_nccl = |multiprocessors| self.find_beside_nccl(&tester, shape, reference, multiprocessors);
        let beside_nccl = self.multiprocessors_beside_nccl.map(find_beside_nccl).transpose()?;

        Ok(Choice { reference, small, beside_nccl, bits, preloaded_rows: MIN_TRIAL_ROWS })
    }

    /// Returns the first algorithm that has the bits of the reference on fewer multiprocessors, in steps of any size.
    fn find_beside_nccl(
        &self,
        tester: &AlgorithmTester<'_>,
        shape: WeightShape,
        reference: Algorithm,
        multiprocessors: usize,
    ) -> Result<Algorithm> {
        let part = MatmulShape { multiprocessors: Some(multiprocessors), ..self.matmul_shape(shape, PART_ROWS) };
        let suggestions = match self.library.suggestions(&part) {
            Err(Error::Device(_)) => Vec::new(),
            suggestions => suggestions?,
        };

        for algorithm in suggestions.iter().map(|suggestion| Algorithm::Fixed(suggestion.algorithm)).chain([reference])
        {
            if tester.has_same_bits(&algorithm)? {
                return Ok(algorithm);
            }
        }

        let WeightShape { output, input } = shape;
        Err(Error::Device(format!(
            "none of cuBLASLt's algorithms for weights [{output}, {input}] in {} gives the same bits on \
             {multiprocessors} multiprocessors as on all: set nccl_multiprocessors to 0",
            self.dtype
        )))
    }

    /// Returns the first suggested algorithm that gives a row the same bits in steps of any size. The tester keeps its
    /// results for a full step.
    fn find_reference(&self, tester: &AlgorithmTester<'_>, shape: WeightShape) -> Result<Algorithm> {
        let mut tried = Vec::new();
        let mut rejections = Vec::new();
        for rows in CHOICE_ROWS {
            let suggestions = match self.suggestions(shape, rows) {
                Ok(suggestions) => suggestions,
                // there may be algorithms for fewer rows
                Err(Error::Device(problem)) => {
                    rejections.push(format!("for {rows} rows: {problem}"));
                    continue;
                }
                Err(error) => return Err(error),
            };
            for Suggestion { algorithm, .. } in suggestions {
                let algorithm = Algorithm::Fixed(algorithm);
                if tried.contains(&algorithm) {
                    continue;
                }

                tried.push(algorithm);
                match tester.rejection(&algorithm)? {
                    None => return Ok(algorithm),
                    Some(rejection) => rejections.push(rejection),
                }
            }
        }

        let advice = if self.allow_varying_bits {
            let Some(rejection) = tester.rejection(&Algorithm::BySize)? else { return Ok(Algorithm::BySize) };
            rejections.push(rejection);
            "try another version of cuBLAS, or let vLLM compute the model"
        } else {
            "if each takes only some sizes, or only the last bits differ, --allow-varying-bits accepts that"
        };

        let WeightShape { output, input } = shape;
        Err(Error::Device(format!(
            "none of cuBLASLt's {} algorithms for weights [{output}, {input}] in {} gives a row the same bits whatever \
             the number of rows ({}); {advice}; report this with the output of \
             `CUBLASLT_LOG_LEVEL=5 assay inspect MODEL --device cuda` (docs/runbook.md#gpu-errors)",
            tried.len(),
            self.dtype,
            rejections.join("; ")
        )))
    }

    /// Returns the fastest algorithm for steps of these sizes that has the same bits as the reference.
    fn find_fastest(
        &self,
        tester: &AlgorithmTester<'_>,
        shape: WeightShape,
        reference: Algorithm,
        rows: RangeInclusive<usize>,
    ) -> Result<Algorithm> {
        let (min_rows, max_rows) = rows.into_inner();
        let suggestions = match self.suggestions(shape, max_rows) {
            Ok(suggestions) => suggestions,
            Err(Error::Device(_)) => return Ok(reference),
            Err(error) => return Err(error),
        };

        let compared_sizes = [min_rows, min_rows.midpoint(max_rows), max_rows];
        let mut fastest = reference;
        let mut shortest_time = tester.milliseconds(&reference, max_rows)?;
        for Suggestion { algorithm, .. } in suggestions.into_iter().take(SMALL_STEP_CANDIDATES) {
            let algorithm = Algorithm::Fixed(algorithm);
            if algorithm == reference || tester.find_difference(&algorithm, &compared_sizes)?.is_some() {
                continue;
            }

            let time = tester.milliseconds(&algorithm, max_rows)?;
            if time < shortest_time && tester.sweep(&algorithm, min_rows..=max_rows)?.is_none() {
                fastest = algorithm;
                shortest_time = time;
            }
        }
        Ok(fastest)
    }

    /// Returns the suggested algorithms for a number of rows.
    fn suggestions(&self, shape: WeightShape, rows: usize) -> Result<Vec<Suggestion>> {
        self.library.suggestions(&self.matmul_shape(shape, rows))
    }

    /// Describes a matmul on all multiprocessors, with the rows padded to whole tiles.
    fn matmul_shape(&self, shape: WeightShape, rows: usize) -> MatmulShape {
        let WeightShape { output, input } = shape;
        let rows = rows.next_multiple_of(MATMUL_ROWS);
        MatmulShape { format: self.format, output, input, rows, multiprocessors: None }
    }

    /// Enqueues a matmul with this algorithm.
    fn run(&self, device: &CudaDevice, operands: Operands, algorithm: &Algorithm) -> Result<()> {
        device.gpu().bind()?;

        let Operands { matrix: Matrix { weight, output, input, .. }, x, rows, out, is_beside_nccl } = operands;
        let multiprocessors = self.multiprocessors_beside_nccl.filter(|_| is_beside_nccl);
        let shape = MatmulShape { multiprocessors, ..self.matmul_shape(WeightShape { output, input }, rows) };
        let algorithm = match algorithm {
            Algorithm::Fixed(algorithm) => *algorithm,
            Algorithm::BySize => match self.library.suggestions(&shape)?.first() {
                Some(suggestion) => suggestion.algorithm,
                None => return Err(Error::Device(format!("cuBLASLt suggests no algorithm for {rows} rows"))),
            },
        };

        let addresses = MatmulAddresses { weight, x, out, workspace: self.workspace.address() };
        // SAFETY: the three matrices are in this device's memory and have these shapes. Only this stream uses the
        // workspace.
        let result = unsafe { self.library.multiply(&shape, &addresses, &algorithm, device.gpu().stream.as_ptr()) };

        // the library's status does not distinguish a lost GPU from an unsuitable algorithm
        result.or_else(|error| device.gpu().check_alive().and(Err(error)))
    }
}

/// Returns the number of multiprocessors that remain if `reserved` ones are left to NCCL.
fn other_multiprocessors(gpu: &Gpu, reserved: usize) -> Result<usize> {
    let count = gpu.context.multiprocessors().map_err(failed("cannot query the GPU's multiprocessors"))?;
    if reserved >= count {
        return Err(Error::Device(format!(
            "nccl_multiprocessors is {reserved}, but GPU {} has {count} multiprocessors: choose fewer, such as 16",
            gpu.context.ordinal()
        )));
    }
    Ok(count - reserved)
}

/// Returns the FNV-1a hash with 32 bits.
fn fnv1a_32(bytes: &[u8]) -> u32 {
    bytes.iter().fold(0x811c_9dc5, |hash, &byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193))
}
