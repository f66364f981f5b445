//! A test of the NCCL operations that a replica needs, with one rank on each of some GPUs.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use architecture::Dtype;
use collective::{Collective, Nccl, RowFormat, RowSplit, Solo};

use super::CudaDevice;
use crate::compute::{Compute, Device as DeviceKind};
use crate::device::{Device, Memory};
use crate::error::{Error, Result};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(60);
/// Numbers of rows: one that ranks share evenly, as a message of some MB, and one that they do not.
const PROBE_ROWS: [usize; 2] = [1024, 37];
const PROBE_FORMAT: RowFormat = RowFormat { width: 1024, dtype: collective::Dtype::F32 };
const ROW_BYTES: usize = PROBE_FORMAT.width * size_of::<u32>();

const EXCHANGE: &str = "exchange";
const ALL_GATHER: &str = "all-gather";

/// One rank's communicator and buffers.
struct ProbeRank {
    nccl: Nccl,
    input: Memory,
    output: Memory,
    device: CudaDevice,
}

/// Runs every operation and returns their names.
///
/// # Errors
/// If an operation fails, or its output differs from its input.
pub(crate) fn check_operations(ordinals: &[usize]) -> Result<Vec<&'static str>> {
    let results: Vec<_> = std::thread::scope(|scope| {
        let ranks = collective::threads(ordinals.len()).into_iter().zip(ordinals);
        let running: Vec<_> =
            ranks.map(|(control, &ordinal)| scope.spawn(move || run_rank(&control, ordinal))).collect();
        running.into_iter().map(|rank| rank.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))).collect()
    });

    // a rank that fails makes the others report that it has left
    let is_consequence = |error: &Error| matches!(error, Error::Collective(collective::Error::RankLeft { .. }));
    let cause = results.into_iter().filter_map(Result::err).min_by_key(is_consequence);
    cause.map_or(Ok(vec![EXCHANGE, ALL_GATHER]), Err)
}

fn run_rank(control: &dyn Collective, ordinal: usize) -> Result<()> {
    let rank = ProbeRank::open(control, ordinal)?;

    // a rank goes on after wrong rows, because the others would wait for it
    let mut changed = None;
    for rows in PROBE_ROWS {
        let split = RowSplit::new(rows, control.world_size());
        for (operation, is_intact) in [(EXCHANGE, rank.exchange(split)?), (ALL_GATHER, rank.all_gather(split)?)] {
            changed = changed.or((!is_intact).then_some(operation));
        }
    }

    match changed {
        Some(operation) => Err(Error::Device(format!("{operation} changed the values that GPU {ordinal} received"))),
        None => Ok(()),
    }
}

/// Returns rows of a rank's input. No two numbers of any ranks are equal.
fn input_rows(rank: usize, rows: Range<usize>) -> Vec<u8> {
    let indices = rows.start * PROBE_FORMAT.width..rows.end * PROBE_FORMAT.width;
    indices.flat_map(|index| (((rank << 24) + index) as u32).to_ne_bytes()).collect()
}

// === impl ProbeRank ===

impl ProbeRank {
    fn open(control: &dyn Collective, ordinal: usize) -> Result<Self> {
        let compute = Compute::new(DeviceKind::Cuda(ordinal), Some(Dtype::F32), 0)?;
        let device = CudaDevice::open(ordinal, &compute, Arc::new(Solo))?;

        let [max_rows, _] = PROBE_ROWS;
        let input = device.allocate(max_rows * ROW_BYTES)?;
        device.upload(input.address(), &input_rows(control.rank(), 0..max_rows))?;
        // the first ranks of an uneven split receive one more row from each rank
        let output = device.allocate((max_rows + control.world_size()) * ROW_BYTES)?;

        let nccl = Nccl::form(control, &device.gpu().stream, CONNECT_TIMEOUT)?;
        Ok(Self { nccl, input, output, device })
    }

    /// Returns true if this rank receives its rows of all ranks.
    fn exchange(&self, split: RowSplit) -> Result<bool> {
        // SAFETY: both buffers are memory of this device with space for all rows. Only this stream uses them.
        unsafe { self.nccl.exchange(self.input.address().0, self.output.address().0, split, PROBE_FORMAT) }?;
        self.has_received(|_| split.range(self.nccl.rank()))
    }

    /// Returns true if this rank receives the own rows of each rank.
    fn all_gather(&self, split: RowSplit) -> Result<bool> {
        let own_rows = self.input.address() + split.range(self.nccl.rank()).start * ROW_BYTES;
        // SAFETY: as above.
        unsafe { self.nccl.all_gather(own_rows.0, self.output.address().0, split, PROBE_FORMAT) }?;
        self.has_received(|sender| split.range(sender))
    }

    /// Returns true if the output has these rows of each rank's input, in rank order.
    fn has_received(&self, rows_of: impl Fn(usize) -> Range<usize>) -> Result<bool> {
        let senders = 0..self.nccl.world_size();
        let expected: Vec<u8> = senders.flat_map(|sender| input_rows(sender, rows_of(sender))).collect();

        let mut output = vec![0; expected.len()];
        self.device.download(self.output.address(), &mut output)?;
        self.nccl.check()?;
        Ok(output == expected)
    }
}
