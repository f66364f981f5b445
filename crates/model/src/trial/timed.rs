//! A wrapper that measures the time of each operation on a device.
//!
//! It records a timestamp before and after each operation on the queue. The time between operations is idle time: the
//! queue was empty, or the next operation had not started yet.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Instant;

use architecture::Dtype;
use collective::RowSplit;

use crate::device::{Device, DeviceAddress, Enqueue, Launch, Marks, Matrix, Memory, Read, Slot, SlotSizes};
use crate::error::Result;
use crate::trial::roofline::{self, OperationCost};

/// The category of an operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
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
pub(crate) struct HostMarks(Mutex<Vec<Instant>>);

/// A device whose operations are measured.
pub(crate) struct Timed {
    inner: Box<dyn Device>,
    marks: Box<dyn Marks>,
    on: AtomicBool,
    operations: Mutex<Vec<TimedOperation>>,
}

/// An operation on the queue.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct TimedOperation {
    pub(crate) kind: Kind,
    /// Name of the kernel, the matmul with the shape of its weights, or the type of copy or collective.
    pub(crate) name: String,
    /// Minimum work of the operation, if known.
    pub(crate) work: OperationCost,
}

/// An operation with its start and end in seconds.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Span {
    pub(crate) operation: TimedOperation,
    pub(crate) from: f64,
    pub(crate) to: f64,
}

struct TimedSlot {
    inner: Box<dyn Slot>,
    timed: Arc<Timed>,
}

// === impl Timed ===

impl Timed {
    pub(crate) fn new(inner: Box<dyn Device>, marks: Box<dyn Marks>) -> Self {
        Self { inner, marks, on: AtomicBool::new(false), operations: Mutex::default() }
    }

    /// Waits until all enqueued operations are done.
    pub(crate) fn synchronize(&self) -> Result<()> {
        self.marks.mark()?;
        self.marks.take().map(drop)
    }

    /// Runs `work` and returns the operations that it enqueued on this thread, in order.
    pub(crate) fn spans(&self, work: impl FnOnce() -> Result<()>) -> Result<Vec<Span>> {
        self.synchronize()?;
        self.on.store(true, Ordering::SeqCst);
        let worked = work();
        self.on.store(false, Ordering::SeqCst);
        let times = self.marks.take()?;
        let operations = std::mem::take(&mut *self.operations.lock().unwrap_or_else(PoisonError::into_inner));
        worked?;
        let span = |(operation, &[from, to]): (TimedOperation, &[f64; 2])| Span { operation, from, to };
        Ok(operations.into_iter().zip(times.as_chunks::<2>().0).map(span).collect())
    }

    /// Returns the time in seconds that the queue needs for the operations of `work`, starting with an empty queue.
    pub(crate) fn elapsed(&self, work: impl FnOnce() -> Result<()>) -> Result<f64> {
        self.synchronize()?;
        self.marks.mark()?;
        let worked = work();
        self.marks.mark()?;
        let times = self.marks.take()?;
        worked.map(|()| times.last().copied().unwrap_or(0.0))
    }

    fn run(&self, kind: Kind, name: &str, operation: impl FnOnce(&dyn Device) -> Result<()>) -> Result<()> {
        let what = || TimedOperation { kind, name: name.to_owned(), work: OperationCost::default() };
        self.watch(what, || operation(&*self.inner))
    }

    /// Runs `operation` and measures it if measurements are on. `what` describes it and is only called in this case.
    fn watch(&self, what: impl FnOnce() -> TimedOperation, operation: impl FnOnce() -> Result<()>) -> Result<()> {
        if !self.on.load(Ordering::Relaxed) {
            return operation();
        }
        self.marks.mark()?;
        operation()?;
        self.marks.mark()?;
        self.operations.lock().unwrap_or_else(PoisonError::into_inner).push(what());
        Ok(())
    }
}

impl Device for Arc<Timed> {
    fn dtype(&self) -> Dtype {
        self.inner.dtype()
    }

    fn allocate(&self, bytes: usize) -> Result<Memory> {
        self.inner.allocate(bytes)
    }

    fn upload(&self, to: DeviceAddress, bytes: &[u8]) -> Result<()> {
        self.run(Kind::Copy, "upload", |device| device.upload(to, bytes))
    }

    fn upload_read(&self, to: DeviceAddress, len: usize, read: Read<'_>) -> Result<()> {
        self.inner.upload_read(to, len, read)
    }

    fn download(&self, from: DeviceAddress, bytes: &mut [u8]) -> Result<()> {
        self.inner.download(from, bytes)
    }

    fn copy(&self, from: DeviceAddress, to: DeviceAddress, bytes: usize) -> Result<()> {
        self.run(Kind::Copy, "copy", |device| device.copy(from, to, bytes))
    }

    fn launch(&self, launch: &Launch<'_>) -> Result<()> {
        let attention = ["attention", "delta_rule"].iter().any(|name| launch.kernel.starts_with(name));
        let kind = if attention { Kind::Attention } else { Kind::Pointwise };
        let what = || TimedOperation {
            kind,
            name: launch.kernel.to_owned(),
            work: roofline::of_launch(launch, self.inner.dtype().size()),
        };
        self.watch(what, || self.inner.launch(launch))
    }

    fn matmul(&self, matrix: &Matrix, x: DeviceAddress, rows: usize, out: DeviceAddress) -> Result<()> {
        let what = || TimedOperation {
            kind: Kind::Matmul,
            name: format!("matmul [{}, {}]", matrix.output, matrix.input),
            work: roofline::of_matmul(matrix, rows, self.inner.dtype().size()),
        };
        self.watch(what, || self.inner.matmul(matrix, x, rows, out))
    }

    fn prepare(&self, shapes: &[(usize, usize)]) -> Result<()> {
        self.inner.prepare(shapes)
    }

    fn free_memory(&self) -> Result<Option<usize>> {
        self.inner.free_memory()
    }

    fn slot(&self, sizes: SlotSizes) -> Result<Box<dyn Slot>> {
        Ok(Box::new(TimedSlot { inner: self.inner.slot(sizes)?, timed: Self::clone(self) }))
    }

    fn place(&self) -> (usize, usize) {
        self.inner.place()
    }

    fn enqueue_collective(&self, part: usize, work: Enqueue<'_>) -> Result<()> {
        self.inner.enqueue_collective(part, work)
    }

    fn join_collective(&self, part: usize) -> Result<()> {
        self.inner.join_collective(part)
    }

    fn exchange(&self, partial: DeviceAddress, received: DeviceAddress, split: RowSplit, width: usize) -> Result<()> {
        self.run(Kind::Collective, "exchange", |device| device.exchange(partial, received, split, width))
    }

    fn all_gather(&self, whole: DeviceAddress, split: RowSplit, width: usize) -> Result<()> {
        self.run(Kind::Collective, "all-gather", |device| device.all_gather(whole, split, width))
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
        let Self { inner, timed } = self;
        timed.run(Kind::Copy, "plan", |_| inner.send(plan))
    }

    fn receive(&mut self, bytes: usize) -> Result<()> {
        let Self { inner, timed } = self;
        timed.run(Kind::Copy, "results", |_| inner.receive(bytes))
    }

    fn wait(&mut self) -> Result<&[u8]> {
        self.inner.wait()
    }
}

// === impl HostMarks ===

impl Marks for HostMarks {
    fn mark(&self) -> Result<()> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).push(Instant::now());
        Ok(())
    }

    fn take(&self) -> Result<Vec<f64>> {
        let marks = std::mem::take(&mut *self.0.lock().unwrap_or_else(PoisonError::into_inner));
        let Some(&first) = marks.first() else { return Ok(Vec::new()) };
        Ok(marks.iter().map(|mark| mark.duration_since(first).as_secs_f64()).collect())
    }
}
