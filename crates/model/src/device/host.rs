//! An emulated device: runs the GPU's kernels on the CPU, compiled for the host (kernels/host.cpp). It is slow, and
//! allows testing the kernels and the forward pass on any machine.
#![allow(unsafe_code, reason = "device addresses are raw pointers here, as in GPU kernels")]

use std::ffi::{CString, c_char, c_int, c_uint, c_void};
use std::sync::Arc;

use architecture::Dtype;
use collective::{Collective, RowSplit};

use super::{Device, DeviceAddress, FillBuffer, Launch, Matrix, Memory, Slot, SlotSizes, WeightShape};
use crate::error::{Error, Result};
use crate::numbers::{from_bytes, to_bytes};
use crate::weights::MatrixFormat;

unsafe extern "C" {
    fn assay_host_launch(name: *const c_char, arguments: *const u64, shape: *const c_uint) -> c_int;
    fn assay_host_probe() -> u32;
    fn assay_host_matmul(dtype: c_int, weight: *const c_void, x: *const c_void, out: *mut c_void, shape: *const usize);
}

/// Version of the matmul that replaces cuBLAS. Must grow with every change that may change the order of additions.
pub(crate) const MATMUL_VERSION: u32 = 2;

/// Size of the shared memory of a block, as on an H200.
const SHARED_BYTES: usize = 227 << 10;

/// Returns a hash of results of this machine's math library.
pub(crate) fn probe() -> u32 {
    // SAFETY: the function takes no arguments and only computes.
    unsafe { assay_host_probe() }
}

/// The CPU as a device. Its ranks communicate through any collective.
pub(crate) struct HostDevice {
    dtype: Dtype,
    collective: Arc<dyn Collective>,
}

struct HostSlot {
    plan: Memory,
    results: Memory,
    received: Vec<u8>,
}

// === impl HostDevice ===

impl HostDevice {
    pub(crate) fn new(dtype: Dtype, collective: Arc<dyn Collective>) -> Self {
        Self { dtype, collective }
    }

    fn read_values(&self, from: DeviceAddress, count: usize) -> Vec<f32> {
        from_bytes(self.dtype, bytes(from, count * self.dtype.size()))
    }

    fn write_values(&self, to: DeviceAddress, values: &[f32]) {
        bytes_mut(to, values.len() * self.dtype.size()).copy_from_slice(&to_bytes(self.dtype, values.iter().copied()));
    }
}

/// Returns the `len` bytes at an address.
fn bytes<'a>(from: DeviceAddress, len: usize) -> &'a [u8] {
    // SAFETY: addresses come from `allocate`, and the range lies within one allocation. No other reference to it exists
    // while a function of this file runs.
    unsafe { std::slice::from_raw_parts(from.0 as *const u8, len) }
}

fn bytes_mut<'a>(to: DeviceAddress, len: usize) -> &'a mut [u8] {
    // SAFETY: as `bytes`.
    unsafe { std::slice::from_raw_parts_mut(to.0 as *mut u8, len) }
}

impl Device for HostDevice {
    fn dtype(&self) -> Dtype {
        self.dtype
    }

    fn max_shared_bytes(&self) -> usize {
        SHARED_BYTES
    }

    fn allocate(&self, bytes: usize) -> Result<Memory> {
        // sets all bits, which is NaN, to show reads of uninitialized memory
        let mut words = vec![u128::MAX; bytes.div_ceil(16).max(1)];
        let address = DeviceAddress(words.as_mut_ptr() as u64);
        Ok(Memory::new(address, bytes, Box::new(words)))
    }

    fn upload(&self, to: DeviceAddress, from: &[u8]) -> Result<()> {
        bytes_mut(to, from.len()).copy_from_slice(from);
        Ok(())
    }

    fn upload_read(&self, to: DeviceAddress, len: usize, read: FillBuffer<'_>) -> Result<()> {
        read(bytes_mut(to, len))
    }

    fn download(&self, from: DeviceAddress, to: &mut [u8]) -> Result<()> {
        to.copy_from_slice(bytes(from, to.len()));
        Ok(())
    }

    fn copy(&self, from: DeviceAddress, to: DeviceAddress, len: usize) -> Result<()> {
        bytes_mut(to, len).copy_from_slice(bytes(from, len));
        Ok(())
    }

    fn launch(&self, launch: &Launch<'_>) -> Result<()> {
        let no_kernel =
            || Error::Device(format!("no kernel {} that takes {} words", launch.kernel, launch.arguments.len()));
        let name = CString::new(launch.kernel).map_err(|_| no_kernel())?;

        let [x, y] = launch.grid;
        let sizes = [x, y, launch.threads, launch.shared_bytes, launch.arguments.len()].map(|size| size as c_uint);
        // SAFETY: the arguments are those that the kernel of this name reads (kernels.rs). Their addresses are in
        // allocated memory.
        let status = unsafe { assay_host_launch(name.as_ptr(), launch.arguments.as_ptr(), sizes.as_ptr()) };
        if status == 0 { Ok(()) } else { Err(no_kernel()) }
    }

    fn matmul(&self, matrix: &Matrix, x: DeviceAddress, rows: usize, out: DeviceAddress) -> Result<()> {
        let dtype = match matrix.format {
            MatrixFormat::Float(Dtype::F32) => 0,
            MatrixFormat::Float(Dtype::Bf16) => 1,
            MatrixFormat::Float(Dtype::F16) => 2,
            MatrixFormat::Int8 => 3,
        };
        let shape = [rows, matrix.output, matrix.input];
        // SAFETY: the three matrices are in allocated memory and have these shapes.
        unsafe {
            assay_host_matmul(dtype, matrix.weight.0 as *const _, x.0 as *const _, out.0 as *mut _, shape.as_ptr());
        }
        Ok(())
    }

    fn prepare_matmuls(&self, _shapes: &[WeightShape]) -> Result<()> {
        Ok(())
    }

    fn free_memory(&self) -> Result<Option<usize>> {
        Ok(None)
    }

    fn allocate_slot(&self, sizes: SlotSizes) -> Result<Box<dyn Slot>> {
        let plan = self.allocate(sizes.upload)?;
        let results = self.allocate(sizes.download)?;
        Ok(Box::new(HostSlot { plan, results, received: Vec::new() }))
    }

    fn rank(&self) -> usize {
        self.collective.rank()
    }

    fn world_size(&self) -> usize {
        self.collective.world_size()
    }

    fn exchange(&self, partial: DeviceAddress, received: DeviceAddress, split: RowSplit, width: usize) -> Result<()> {
        let local_rows = split.range(self.rank());

        // each rank broadcasts all of its rows, and every rank keeps its own
        for root in 0..self.world_size() {
            let sent = (root == self.rank()).then(|| self.read_values(partial, split.rows() * width));
            let all_rows = self.collective.broadcast(sent, root)?;
            let part = &all_rows[local_rows.start * width..local_rows.end * width];
            self.write_values(received + root * local_rows.len() * width * self.dtype.size(), part);
        }
        Ok(())
    }

    fn all_gather(&self, gathered: DeviceAddress, split: RowSplit, width: usize) -> Result<()> {
        for root in 0..self.world_size() {
            let root_rows = split.range(root);
            if root_rows.is_empty() {
                continue;
            }

            let address = gathered + root_rows.start * width * self.dtype.size();
            let sent = (root == self.rank()).then(|| self.read_values(address, root_rows.len() * width));
            self.write_values(address, &self.collective.broadcast(sent, root)?);
        }
        Ok(())
    }
}

// === impl HostSlot ===

impl Slot for HostSlot {
    fn plan(&self) -> DeviceAddress {
        self.plan.address()
    }

    fn results(&self) -> DeviceAddress {
        self.results.address()
    }

    fn send(&mut self, plan: &[u8]) -> Result<()> {
        debug_assert!(plan.len() <= self.plan.bytes(), "a plan exceeds its slot");
        bytes_mut(self.plan.address(), plan.len()).copy_from_slice(plan);
        Ok(())
    }

    fn receive(&mut self, len: usize) -> Result<()> {
        self.received = bytes(self.results.address(), len).to_vec();
        Ok(())
    }

    fn wait(&mut self) -> Result<&[u8]> {
        Ok(&self.received)
    }
}
