//! Counts the bytes that the kernels of a layer of the 27B move, on a device that computes nothing.

use std::sync::Arc;

use architecture::Dtype;
use batch::Packer;
use collective::{RowSplit, Solo};
use parking_lot::Mutex;

use crate::compute::{Arithmetic, Compute, Device as DeviceKind};
use crate::device::host::HostDevice;
use crate::device::{
    Device, DeviceAddress, DeviceModel, FillBuffer, Launch, Matrix, Memory, Slot, SlotSizes, WeightShape, WeightSource,
};
use crate::error::Result;
use crate::footprint::tests::gemma_27b;
use crate::forward::Forward;

const STEP_TOKENS: usize = 8192;

struct CountingDevice {
    shared_bytes: usize,
    moved_bytes: Arc<Mutex<f64>>,
}

impl Device for CountingDevice {
    fn dtype(&self) -> Dtype {
        Dtype::Bf16
    }

    fn max_shared_bytes(&self) -> usize {
        self.shared_bytes
    }

    fn allocate(&self, bytes: usize) -> Result<Memory> {
        Ok(Memory::new(DeviceAddress(256), bytes, Box::new(())))
    }

    fn upload(&self, _: DeviceAddress, _: &[u8]) -> Result<()> {
        Ok(())
    }

    fn upload_read(&self, _: DeviceAddress, _: usize, _: FillBuffer<'_>) -> Result<()> {
        Ok(())
    }

    fn download(&self, _: DeviceAddress, _: &mut [u8]) -> Result<()> {
        Ok(())
    }

    fn copy(&self, _: DeviceAddress, _: DeviceAddress, bytes: usize) -> Result<()> {
        *self.moved_bytes.lock() += 2.0 * bytes as f64;
        Ok(())
    }

    fn launch(&self, launch: &Launch<'_>) -> Result<()> {
        assert!(launch.shared_bytes <= self.shared_bytes, "{}", launch.kernel);
        *self.moved_bytes.lock() += launch.cost.bytes;
        Ok(())
    }

    fn matmul(&self, _: &Matrix, _: DeviceAddress, _: usize, _: DeviceAddress) -> Result<()> {
        Ok(())
    }

    fn prepare_matmuls(&self, _: &[WeightShape]) -> Result<()> {
        Ok(())
    }

    fn free_memory(&self) -> Result<Option<usize>> {
        Ok(None)
    }

    fn allocate_slot(&self, sizes: SlotSizes) -> Result<Box<dyn Slot>> {
        HostDevice::new(Dtype::Bf16, Arc::new(Solo)).allocate_slot(sizes)
    }

    fn rank(&self) -> usize {
        0
    }

    fn world_size(&self) -> usize {
        1
    }

    fn exchange(&self, _: DeviceAddress, _: DeviceAddress, _: RowSplit, _: usize) -> Result<()> {
        Ok(())
    }

    fn all_gather(&self, _: DeviceAddress, _: RowSplit, _: usize) -> Result<()> {
        Ok(())
    }
}

/// Returns the bytes of a full step of eight conversations in int8, beside the matmuls and attention.
fn step_bytes(layers: usize, shared_bytes: usize) -> f64 {
    let mut config = gemma_27b();
    config.layers.truncate(layers);
    let compute = Compute::new(DeviceKind::HostKernels, None, STEP_TOKENS).unwrap();
    let compute = compute.with_arithmetic(Arithmetic::Int8).unwrap();
    let moved_bytes = Arc::new(Mutex::new(0.0));
    let device = Box::new(CountingDevice { shared_bytes, moved_bytes: Arc::clone(&moved_bytes) });
    let model = Arc::new(DeviceModel::load(&config, WeightSource::Random { adapters: 0 }, device, &compute).unwrap());

    let mut packer = Packer::default();
    (0..8).for_each(|token| packer.push(vec![token; STEP_TOKENS / 8].into()));
    *moved_bytes.lock() = 0.0;
    drop(model.submit(&packer.pack()).unwrap());
    *moved_bytes.lock()
}

#[test]
fn a_fused_layer_of_the_27b_moves_under_5_gb_on_an_h200_and_under_7_gb_on_an_l40s() {
    for (shared_bytes, expected) in [(227 << 10, 4.0..5.0), (99 << 10, 6.0..7.0)] {
        let gigabytes = (step_bytes(4, shared_bytes) - step_bytes(3, shared_bytes)) / 1e9;
        println!("{gigabytes:.2} GB");
        assert!(expected.contains(&gigabytes), "{gigabytes} GB with {shared_bytes} bytes of shared memory");
    }
}
