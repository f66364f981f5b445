//! Takes the place of `amx.rs` on other processors and systems. Its types have no values.

use super::{NoAmx, Reused};
use crate::bf16::blocks::{Block, Sums};

#[derive(Clone, Copy)]
pub(super) enum Amx {}

pub(super) enum Tiles {}

impl Amx {
    pub(super) fn request() -> Result<Self, NoAmx> {
        Err(NoAmx::Missing)
    }

    pub(super) fn configure(self) -> Tiles {
        match self {}
    }
}

impl Tiles {
    pub(super) fn clear(&mut self) {}

    pub(super) fn load(&mut self, _: &Sums) {}

    pub(super) fn add(&mut self, _: &Block, _: &Block, _: Reused) {}

    pub(super) fn store(&self, _: &mut Sums) {}
}
