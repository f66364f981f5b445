//! Reads several slices in one hot loop, without bounds checks.
//!
//! The compiler removes the checks of an index in some profiles and not in others. One that stays can cost a fifth of
//! the speed. So hot loops take all operands from `zip` and from [`lockstep`], which have no check to remove.
//! `tests/install/loops.py` checks the machine code.
#![allow(unsafe_code, reason = "the lengths are checked once, before the loop")]

/// Iterates over the first `len` elements of N slices together, like a `zip` of all.
///
/// # Panics
/// If a slice is shorter.
#[inline(always)]
pub(super) fn lockstep<T, const N: usize>(slices: [&[T]; N], len: usize) -> impl Iterator<Item = [&T; N]> {
    for slice in slices {
        assert!(slice.len() >= len);
    }
    // SAFETY: the index is below `len`, and no slice is shorter.
    (0..len).map(move |index| slices.map(|slice| unsafe { slice.get_unchecked(index) }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn longer_slices_are_read_up_to_the_length() {
        assert_eq!(lockstep([&[1, 2], &[3, 4, 5]], 2).collect::<Vec<_>>(), [[&1, &3], [&2, &4]]);
    }

    #[test]
    #[should_panic(expected = "slice.len() >= len")]
    fn a_short_slice_is_refused_before_the_loop() {
        let _ = lockstep([&[1, 2], &[3]], 2);
    }
}
