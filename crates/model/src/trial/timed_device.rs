//! A wrapper that measures the time of each operation on a device.
//!
//! It records a timestamp before and after each operation on the queue. The time between operations is idle time: the
//! queue was empty, or the next operation had not started yet.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use architecture::Dtype;
use collective::RowSplit;
use parking_lot::Mutex;

use crate::device::cost::OperationCost;
use crate::device::{
    Device, DeviceAddress, Enqueue, FillBuffer, KernelSet, Launch, Matrix, Memory, Slot, SlotSizes, Timestamps,
    WeightShape,
};
use crate::error::Result;
use crate::trial::roofline;

/// The category of an operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum OperationKind {
    Matmul,
    /// Attention, and gated delta rules.
    Attention,
    /// All other kernels.
    Pointwise,
    Copy,
    Collective,
}

/// Timestamps of the CPU, which runs operations immediately.
#[derive(Default)]
pub(crate) struct HostTimestamps(Mutex<Vec<Instant>>);

/// A device whose operations are measured.
pub(crate) struct TimedDevice {
    inner: Box<dyn Device>,
    timestamps: Box<dyn Timestamps>,
    is_measuring: AtomicBool,
    operations: Mutex<Vec<TimedOperation>>,
}

/// An operation on the queue.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct TimedOperation {
    pub(crate) kind: OperationKind,
    /// Name of the kernel, the matmul with the shape of its weights, or the type of copy or collective.
    pub(crate) name: String,
    /// Minimum work of the operation, if known.
    pub(crate) work: OperationCost,
}

/// An operation with its start and end in seconds.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct TimedSpan {
    pub(crate) operation: TimedOperation,
    pub(crate) start: f64,
    pub(crate) end: f64,
}

/// A slot whose copies are measured.
struct TimedSlot {
    inner: Box<dyn Slot>,
    device: Arc<TimedDevice>,
}

// === impl TimedDevice ===

impl TimedDevice {
    pub(crate) fn new(inner: Box<dyn Device>, timestamps: Box<dyn Timestamps>) -> Self {
        Self { inner, timestamps, is_measuring: AtomicBool::new(false), operations: Mutex::default() }
    }

    /// Waits until all enqueued operations are done.
    pub(crate) fn synchronize(&self) -> Result<()> {
        self.timestamps.record()?;
        self.timestamps.take().map(drop)
    }

    /// Runs `work` and returns the operations that it enqueued on this thread, in order.
    pub(crate) fn spans(&self, work: impl FnOnce() -> Result<()>) -> Result<Vec<TimedSpan>> {
        self.synchronize()?;

        self.is_measuring.store(true, Ordering::SeqCst);
        let result = work();
        self.is_measuring.store(false, Ordering::SeqCst);

        let times = self.timestamps.take()?;
        let operations = std::mem::take(&mut *self.operations.lock());
        result?;
        let span = |(operation, &[start, end]): (TimedOperation, &[f64; 2])| TimedSpan { operation, start, end };
        Ok(operations.into_iter().zip(times.as_chunks::<2>().0).map(span).collect())
    }

    /// Returns the time in seconds that the queue needs for the operations of `work`, starting with an empty queue.
    pub(crate) fn elapsed(&self, work: impl FnOnce() -> Result<()>) -> Result<f64> {
        self.synchronize()?;
        self.timestamps.record()?;
        let result = work();
        self.timestamps.record()?;
        let times = self.timestamps.take()?;
        result.map(|()| times.last().copied().unwrap_or(0.0))
    }

    /// Runs and measures an operation whose work is not known.
    fn run(&self, kind: OperationKind, name: &str, operation: impl FnOnce(&dyn Device) -> Result<()>) -> Result<()> {
        let describe = || TimedOperation { kind, name: name.to_owned(), work: OperationCost::default() };
        self.measure(describe, || operation(&*self.inner))
    }

    /// Runs `operation` and measures it if measurements are on. `describe` describes it and is only called in this
    /// case.
    fn measure(&self, describe: impl FnOnce() -> TimedOperation, operation: impl FnOnce() -> Result<()>) -> Result<()> {
        if !self.is_measuring.load(Ordering::Relaxed) {
            return operation();
        }

        self.timestamps.record()?;
        operation()?;
        self.timestamps.record()?;
        self.operations.lock().push(describe());
        Ok(())
    }
}

impl Device for Arc<TimedDevice> {
    fn dtype(&self) -> Dtype {
        self.inner.dtype()
    }

    fn kernel_set(&self) -> KernelSet {
        self.inner.kernel_set()
    }

    fn max_shared_bytes(&self) -> usize {
        self.inner.max_shared_bytes()
    }

    fn allocate(&self, bytes: usize) -> Result<Memory> {
        self.inner.allocate(bytes)
    }

    fn upload(&self, to: DeviceAddress, bytes: &[u8]) -> Result<()> {
        self.run(OperationKind::Copy, "upload", |device| device.upload(to, bytes))
    }

    fn upload_read(&self, to: DeviceAddress, len: usize, read: FillBuffer<'_>) -> Result<()> {
        self.inner.upload_read(to, len, read)
    }

    fn wait_for_uploads(&self) -> Result<()> {
        self.inner.wait_for_uploads()
    }

    fn download(&self, from: DeviceAddress, bytes: &mut [u8]) -> Result<()> {
        self.inner.download(from, bytes)
    }

    fn copy(&self, from: DeviceAddress, to: DeviceAddress, bytes: usize) -> Result<()> {
        self.run(OperationKind::Copy, "copy", |device| device.copy(from, to, bytes))
    }

    fn launch(&self, launch: &Launch<'_>) -> Result<()> {
        let is_attention = ["attention", "delta_rule"].iter().any(|name| launch.kernel.starts_with(name));
        let kind = if is_attention { OperationKind::Attention } else { OperationKind::Pointwise };
        let describe = || TimedOperation { kind, name: launch.kernel.to_owned(), work: launch.cost };
        self.measure(describe, || self.inner.launch(launch))
    }

    fn matmul(&self, matrix: &Matrix, x: DeviceAddress, rows: usize, out: DeviceAddress) -> Result<()> {
        let describe = || TimedOperation {
            kind: OperationKind::Matmul,
            name: format!("matmul [{}, {}]", matrix.output, matrix.input),
            work: roofline::matmul_cost(matrix, rows),
        };
        self.measure(describe, || self.inner.matmul(matrix, x, rows, out))
    }

    fn prepare_matmuls(&self, shapes: &[WeightShape]) -> Result<()> {
        self.inner.prepare_matmuls(shapes)
    }

    fn free_memory(&self) -> Result<Option<usize>> {
        self.inner.free_memory()
    }

    fn allocate_slot(&self, sizes: SlotSizes) -> Result<Box<dyn Slot>> {
        Ok(Box::new(TimedSlot { inner: self.inner.allocate_slot(sizes)?, device: Self::clone(self) }))
    }

    fn rank(&self) -> usize {
        self.inner.rank()
    }

    fn world_size(&self) -> usize {
        self.inner.world_size()
    }

    fn enqueue_collective(&self, part: usize, work: Enqueue<'_>) -> Result<()> {
        self.inner.enqueue_collective(part, work)
    }

    fn wait_for_collective(&self, part: usize) -> Result<()> {
        self.inner.wait_for_collective(part)
    }

    fn exchange(&self, partial: DeviceAddress, received: DeviceAddress, split: RowSplit, width: usize) -> Result<()> {
        self.run(OperationKind::Collective, "exchange", |device| device.exchange(partial, received, split, width))
    }

    fn all_gather(&self, gathered: DeviceAddress, split: RowSplit, width: usize) -> Result<()> {
        self.run(OperationKind::Collective, "all-gather", |device| device.all_gather(gathered, split, width))
    }
}

// === impl TimedSlot ===

impl Slot for TimedSlot {
    fn plan(&self) -> DeviceAddress {
        self.inner.plan()
    }

    fn results(&self) -> DeviceAddress {
        self.inner.results()
    }

    fn send(&mut self, plan: &[u8]) -> Result<()> {
        let Self { inner, device } = self;
        device.run(OperationKind::Copy, "plan", |_| inner.send(plan))
    }

    fn receive(&mut self, bytes: usize) -> Result<()> {
        let Self { inner, device } = self;
        device.run(OperationKind::Copy, "results", |_| inner.receive(bytes))
    }

    fn wait(&mut self) -> Result<&[u8]> {
        self.inner.wait()
    }
}

// === impl HostTimestamps ===

impl Timestamps for HostTimestamps {
    fn record(&self) -> Result<()> {
        self.0.lock().push(Instant::now());
        Ok(())
    }

    fn take(&self) -> Result<Vec<f64>> {
        let timestamps = std::mem::take(&mut *self.0.lock());
        let Some(&first) = timestamps.first() else { return Ok(Vec::new()) };
        Ok(timestamps.iter().map(|record| record.duration_since(first).as_secs_f64()).collect())
    }
}
