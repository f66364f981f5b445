//! The product of blocks on Intel's Advanced Matrix Extensions. Stable Rust has no intrinsics for them.
#![allow(unsafe_code, reason = "the instructions exist only as assembly")]

use std::arch::asm;
use std::arch::x86_64::{__cpuid, __cpuid_count};
use std::marker::PhantomData;

use super::{NoAmx, Reused};
use crate::bf16::blocks::{Block, Line, Sums};

/// Proves that the processor has AMX for bf16, and that Linux lets this process use it.
#[derive(Clone, Copy)]
pub(super) struct Amx(());

/// The configured tile registers of this thread.
pub(super) struct Tiles(PhantomData<*const ()>);

#[repr(C, align(64))]
struct TileConfig {
    palette: [u8; 16],
    row_bytes: [[u16; 8]; 2],
    rows: [[u8; 8]; 2],
}

/// Eight tiles of 16 rows of 64 bytes.
static CONFIG: TileConfig =
    TileConfig { palette: 1u128.to_le_bytes(), row_bytes: [[64; 8], [0; 8]], rows: [[16; 8], [0; 8]] };

// === impl Amx ===

impl Amx {
    /// Asks for the permission, which holds for all threads.
    pub(super) fn request() -> Result<Self, NoAmx> {
        const BF16_AND_TILE: u32 = 1 << 22 | 1 << 24;
        const ARCH_REQ_XCOMP_PERM: libc::c_long = 0x1023;
        const XFEATURE_XTILEDATA: libc::c_long = 18;

        let has_instructions = __cpuid(0).eax >= 7 && __cpuid_count(7, 0).edx & BF16_AND_TILE == BF16_AND_TILE;
        if !has_instructions {
            return Err(NoAmx::Missing);
        }

        // SAFETY: the call takes no address.
        let status = unsafe { libc::syscall(libc::SYS_arch_prctl, ARCH_REQ_XCOMP_PERM, XFEATURE_XTILEDATA) };
        if status == 0 { Ok(Self(())) } else { Err(NoAmx::Refused) }
    }

    pub(super) fn configure(self) -> Tiles {
        // SAFETY: `self` proves that the instruction exists, and the configuration is valid.
        unsafe { asm!("ldtilecfg [{}]", in(reg) &CONFIG, options(nostack, readonly, preserves_flags)) };
        Tiles(PhantomData)
    }
}

// === impl Tiles ===

/// Adds the product of two blocks, with these instructions for loading them.
macro_rules! add_product {
    ($load_rows:literal, $rows:ident, $load_columns:literal, $columns:ident) => {
        asm!(
            concat!($load_rows, " tmm4, [{rows} + {line}]"),
            concat!($load_columns, " tmm6, [{columns} + {line}]"),
            "tdpbf16ps tmm0, tmm4, tmm6",
            concat!($load_columns, " tmm7, [{columns} + {line} + 1024]"),
            "tdpbf16ps tmm1, tmm4, tmm7",
            concat!($load_rows, " tmm5, [{rows} + {line} + 1024]"),
            "tdpbf16ps tmm2, tmm5, tmm6",
            "tdpbf16ps tmm3, tmm5, tmm7",
            rows = in(reg) $rows,
            columns = in(reg) $columns,
            line = in(reg) size_of::<Line>(),
            options(nostack, readonly, preserves_flags),
        )
    };
}

// Tiles 0 to 3 hold the sums from one call to the next. The compiler uses no tile, and keeps the order of the calls.
impl Tiles {
    #[inline(always)]
    pub(super) fn clear(&mut self) {
        // SAFETY: the tiles are configured.
        unsafe { asm!("tilezero tmm0", "tilezero tmm1", "tilezero tmm2", "tilezero tmm3", options(nostack, nomem)) };
    }

    #[inline(always)]
    pub(super) fn load(&mut self, sums: &Sums) {
        // SAFETY: the tiles are configured, and each reads a quarter of the sums.
        unsafe {
            asm!(
                "tileloaddt1 tmm0, [{sums} + 2 * {line}]",
                "tileloaddt1 tmm1, [{sums} + 2 * {line} + 64]",
                "tileloaddt1 tmm2, [{sums} + 2 * {line} + 2048]",
                "tileloaddt1 tmm3, [{sums} + 2 * {line} + 2112]",
                sums = in(reg) sums,
                line = in(reg) size_of::<Line>(),
                options(nostack, readonly, preserves_flags),
            );
        }
    }

    #[inline(always)]
    pub(super) fn add(&mut self, rows: &Block, columns: &Block, reused: Reused) {
        // SAFETY: the tiles are configured, and each reads half of a block.
        unsafe {
            // the hint t1 keeps one operand from evicting the other, which gains a third
            match reused {
                Reused::Rows => add_product!("tileloadd", rows, "tileloaddt1", columns),
                Reused::Columns => add_product!("tileloaddt1", rows, "tileloadd", columns),
            }
        }
    }

    #[inline(always)]
    pub(super) fn store(&self, sums: &mut Sums) {
        // SAFETY: the tiles are configured, and each writes a quarter of the sums.
        unsafe {
            asm!(
                "tilestored [{sums} + 2 * {line}], tmm0",
                "tilestored [{sums} + 2 * {line} + 64], tmm1",
                "tilestored [{sums} + 2 * {line} + 2048], tmm2",
                "tilestored [{sums} + 2 * {line} + 2112], tmm3",
                sums = in(reg) sums,
                line = in(reg) size_of::<Line>(),
                options(nostack, preserves_flags),
            );
        }
    }
}

impl Drop for Tiles {
    /// Releases the tiles, so that Linux need not save their 8 KiB at each switch of threads.
    fn drop(&mut self) {
        // SAFETY: `self` proves that the instruction exists.
        unsafe { asm!("tilerelease", options(nostack, nomem, preserves_flags)) };
    }
}
