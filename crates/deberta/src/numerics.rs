//! A description of everything except the checkpoint that the bits of DeBERTa's scores depend on.
//!
//! candle's matmul chooses its kernel by the processor's instructions, and the order of its sums by the size of the
//! caches. Its exponential function is that of the C library. So a probe computes these here, and its bits are named.

use architecture::Config;
use candle_core::{Device, Result, Tensor};
use model::{Arithmetic, Compute};
use protocol::checksum::fold;

/// Version of the layers. Must grow with every change of this crate or of candle that may change the bits of a score.
const KERNEL_VERSION: u32 = 2;
/// Length of the probe's sums, which is more than a block of the matmul on any processor.
const PROBE_DEPTH: usize = 4096;
/// Number of rows of the probe's matrix. Up to 64 rows, the matmul does not look at the caches.
const PROBE_ROWS: usize = 72;

/// Returns one line with the version of the layers, and a hash of the arithmetic of this machine.
///
/// # Errors
/// If candle fails.
pub fn numerics(config: &Config, compute: &Compute) -> model::Result<String> {
    let of_candle = describe(KERNEL_VERSION)?;
    if compute.arithmetic == Arithmetic::Float {
        return Ok(of_candle);
    }
    Ok(format!("{}, and {of_candle}", model::numerics(config, compute, 1)?))
}

/// Returns the line that encoder models of all families had on this machine in the first version of the layers.
///
/// # Errors
/// If candle fails.
pub fn earlier_numerics() -> model::Result<String> {
    describe(1)
}

fn describe(version: u32) -> model::Result<String> {
    let probe = probe().map_err(|error| device_error(&error))?;
    Ok(format!("cpu f32 candle machine={:08x} kernels={version}", probe >> 32))
}

pub(crate) fn device_error(error: &candle_core::Error) -> model::Error {
    model::Error::Device(format!("candle failed: {error}"))
}

/// Returns a hash of the results of the operations whose bits depend on the machine.
fn probe() -> Result<u64> {
    let values = (0..PROBE_ROWS * PROBE_DEPTH).map(|index| (index * 7919 % 1009) as f32 / 5045.0 - 0.1);
    let matrix = Tensor::from_iter(values, &Device::Cpu)?.reshape((PROBE_ROWS, PROBE_DEPTH))?;
    let product = matrix.matmul(&matrix.t()?)?;
    // a head multiplies a single row, which has a kernel of its own
    let row_product = matrix.narrow(0, 0, 1)?.matmul(&matrix.t()?)?;

    let mut hash = 0;
    for result in [product.exp()?, product.tanh()?, product.gelu_erf()?, product.sum(1)?, row_product, product] {
        let values: Vec<f32> = result.flatten_all()?.to_vec1()?;
        hash = values.iter().fold(hash, |hash, value| fold(hash, value.to_bits().into()));
    }
    Ok(hash)
}
