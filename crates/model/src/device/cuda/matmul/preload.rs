//! Runs each size of matmul once at load. cuBLASLt loads a kernel at its first use, and that waits for the GPU. In a
//! step, NCCL's kernel on this GPU may at the same time wait for a rank of this process.

use super::{Choice, Matmuls, Operands};
use crate::device::cuda::CudaDevice;
use crate::device::{Device, Matrix, WeightShape};
use crate::error::Result;
use crate::footprint::MATMUL_ROWS;

impl Matmuls {
    /// Multiplies weights of this shape with each number of rows that a step can have. Leaves out the sizes that the
    /// trial or an earlier rank on this GPU has run.
    pub(in crate::device::cuda) fn preload(&self, device: &CudaDevice, shape: WeightShape) -> Result<()> {
        if self.choice(device, shape)?.preloaded_rows >= self.step_rows {
            return Ok(());
        }

        let _turn = device.gpu().context.take_turn();
        // other ranks on the GPU wait, because this needs memory
        let mut choices = self.choices.0.lock();
        if let Some(choice) = choices.get_mut(&self.choice_key(shape))
            && choice.preloaded_rows < self.step_rows
        {
            self.run_new_sizes(device, shape, choice)?;
            choice.preloaded_rows = self.step_rows;
        }
        Ok(())
    }

    fn run_new_sizes(&self, device: &CudaDevice, shape: WeightShape, choice: &Choice) -> Result<()> {
        // the results are not used, so the inputs need no values
        let WeightShape { output, input } = shape;
        let weight = device.allocate(output * input * self.format.operand_bytes())?;
        let x = device.allocate(self.step_rows * input * self.format.operand_bytes())?;
        let out = device.allocate(self.step_rows * output * self.format.product_bytes())?;
        let matrix = Matrix::new(weight.address(), shape, self.format);

        let modes: &[bool] = if choice.beside_nccl.is_some() { &[false, true] } else { &[false] };
        for rows in (choice.preloaded_rows + MATMUL_ROWS..=self.step_rows).step_by(MATMUL_ROWS) {
            for &is_beside_nccl in modes {
                let operands = Operands { matrix, x: x.address(), rows, out: out.address(), is_beside_nccl };
                self.run(device, operands, choice.algorithm(&operands))?;
            }
        }
        device.gpu().check_alive()
    }
}
