//! A test of the NCCL operations that a replica needs, with a communicator of one rank on one GPU.

use std::sync::Arc;
use std::time::Duration;

use architecture::Dtype;
use collective::{Nccl, RowFormat, RowSplit, Solo};

use super::CudaDevice;
use crate::compute::{Compute, Device as DeviceKind};
use crate::device::{Device, DeviceAddress, Memory};
use crate::error::{Error, Result};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(60);
const PROBE_ROWS: usize = 37;
const PROBE_WIDTH: usize = 24;

/// Runs every operation and returns their names.
///
/// # Errors
/// If an operation fails, or its output differs from its input.
pub(crate) fn check_operations(ordinal: usize) -> Result<Vec<&'static str>> {
    let compute =
        Compute { device: DeviceKind::Cuda(ordinal), dtype: Dtype::F32, step_tokens: 0, ..Compute::default() };
    let device = CudaDevice::open(ordinal, &compute, Arc::new(Solo))?;
    let nccl = Nccl::form(&Solo, &device.gpu().stream, CONNECT_TIMEOUT)?;

    let input: Vec<u8> = (0..PROBE_ROWS * PROBE_WIDTH).flat_map(|i| (i as f32).to_ne_bytes()).collect();
    let split = RowSplit::new(PROBE_ROWS, 1);
    let format = RowFormat { width: PROBE_WIDTH, dtype: collective::Dtype::F32 };
    let allocate_buffers = || -> Result<(Memory, Memory)> {
        let from = device.allocate(input.len())?;
        let to = device.allocate(input.len())?;
        device.upload(from.address(), &input)?;
        Ok((from, to))
    };
    let check_output = |operation: &'static str, address: DeviceAddress| -> Result<&'static str> {
        let mut output = vec![0; input.len()];
        device.download(address, &mut output)?;
        nccl.check()?;
        if output != input {
            return Err(Error::Device(format!("{operation} on a single rank changed the values")));
        }
        Ok(operation)
    };

    let (from, to) = allocate_buffers()?;
    // SAFETY: both ranges are memory of this device with space for all rows. Only this stream uses them.
    unsafe { nccl.exchange(from.address().0, to.address().0, split, format) }?;
    let exchanged = check_output("exchange", to.address())?;

    let (from, to) = allocate_buffers()?;
    // SAFETY: as above.
    unsafe { nccl.all_gather(from.address().0, to.address().0, split, format) }?;
    Ok(vec![exchanged, check_output("all-gather", to.address())?])
}
