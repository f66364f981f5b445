//! The product of 32 rows and 32 columns, with the same bits on every processor.
//!
//! For each block, the products of the first 16 depths are added in a chain of fused multiply-adds that begins at 0,
//! and so are those of the last 16. The two chains are added, and then their sum is added to that of the earlier
//! blocks. This is the order of the instruction `TDPBF16PS`. AMX is used only if it has these bits on a probe.

#[cfg_attr(not(all(target_arch = "x86_64", target_os = "linux")), path = "without_amx.rs")]
mod amx;
mod emulation;
mod exclusive;

use std::sync::OnceLock;

use self::amx::{Amx, Tiles};
use self::emulation::Emulation;
use self::exclusive::Exclusive;
use super::blocks::{Block, HALF, SIDE, Sums};

/// The sums of a product. Storing them and beginning with them again changes no bit. If a thread has several at a time,
/// the first has the tiles of AMX, and the others are emulated.
pub(crate) struct Accumulator(Place);

enum Place {
    Tiles(Exclusive<Tiles>),
    Memory(Box<Emulation>),
}

/// The operand that the next product has too.
#[derive(Clone, Copy)]
pub(crate) enum Reused {
    Rows,
    Columns,
}

/// The reason why products in bf16 are emulated.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum NoAmx {
    /// The processor lacks the instructions, or a sandbox hides them.
    #[error("this machine offers no AMX instructions")]
    Missing,
    /// Linux does not let this process use them.
    #[error("Linux refuses AMX (it is older than 5.16, or a preloaded library has set a small signal stack)")]
    Refused,
    /// Their results differ from the emulation.
    #[error("this processor's AMX failed the self-test")]
    OtherBits,
}

// === impl Accumulator ===

impl Accumulator {
    pub(crate) fn fastest() -> Self {
        #[cfg(any(test, feature = "testing"))]
        if crate::dispatch::SELECTED.get().is_some() {
            return Self::new(None);
        }
        Self::new(probed_amx().ok())
    }

    fn new(amx: Option<Amx>) -> Self {
        if let Some(amx) = amx
            && let Some(tiles) = Exclusive::take(|| amx.configure())
        {
            return Self(Place::Tiles(tiles));
        }
        Self(Place::Memory(Box::default()))
    }

    /// Begins with earlier sums, or with zeros. Sums that the caller has scaled must be [flushed](super::blocks::flush).
    #[inline(always)]
    pub(crate) fn begin(&mut self, earlier: Option<&Sums>) {
        match (&mut self.0, earlier) {
            (Place::Tiles(tiles), None) => tiles.registers.clear(),
            (Place::Tiles(tiles), Some(sums)) => tiles.registers.load(sums),
            (Place::Memory(emulation), _) => emulation.sums = *earlier.unwrap_or(&[[0.0; SIDE]; SIDE]),
        }
    }

    /// Adds a product. AMX computes it while the vector units run the code that follows.
    #[inline(always)]
    pub(crate) fn add(&mut self, rows: &Block, columns: &Block, reused: Reused) {
        match &mut self.0 {
            Place::Tiles(tiles) => tiles.registers.add(rows, columns, reused),
            Place::Memory(emulation) => emulation.add(rows, columns),
        }
    }

    #[inline(always)]
    pub(crate) fn store(&self, to: &mut Sums) {
        match &self.0 {
            Place::Tiles(tiles) => tiles.registers.store(to),
            Place::Memory(emulation) => *to = emulation.sums,
        }
    }

    /// Writes the product of several blocks to `sums`, or adds it to them.
    #[inline(always)]
    pub(crate) fn multiply(&mut self, rows: &[Block], columns: &[Block], sums: &mut Sums, adds: bool) {
        self.begin(adds.then_some(sums));
        for (rows, columns) in rows.iter().zip(columns) {
            self.add(rows, columns, Reused::Rows);
        }
        self.store(sums);
    }
}

/// Checks that products in bf16 run on AMX in this process.
///
/// # Errors
/// If they are emulated.
pub fn check_amx() -> Result<(), NoAmx> {
    probed_amx().map(drop)
}

fn probed_amx() -> Result<Amx, NoAmx> {
    static AMX: OnceLock<Result<Amx, NoAmx>> = OnceLock::new();
    *AMX.get_or_init(|| {
        let amx = Amx::request()?;
        if probe(Some(amx)) == probe(None) { Ok(amx) } else { Err(NoAmx::OtherBits) }
    })
}

/// Multiplies fixed numbers with 16 different exponents, so that any other order of the sums shows.
fn probe(amx: Option<Amx>) -> Sums {
    let mut blocks = [[[0; HALF]; SIDE]; 4];
    for (index, pair) in (0u32..).zip(blocks.as_flattened_mut().as_flattened_mut()) {
        *pair = (index * index).wrapping_mul(0x9e37_79b9) & 0x87ff_87ff | 0x3800_3800;
    }

    // these calls run every instruction once
    let mut sums = Sums::default();
    let mut accumulator = Accumulator::new(amx);
    accumulator.multiply(&blocks[..2], &blocks[2..], &mut sums, false);
    accumulator.begin(Some(&sums));
    accumulator.add(&blocks[0], &blocks[3], Reused::Columns);
    accumulator.store(&mut sums);
    sums
}

#[cfg(test)]
mod tests;
