//! A checksum detects every single change.

use proptest::prelude::*;

use super::*;

proptest! {
    #[test]
    fn changing_one_bit_or_the_token_changes_the_checksum(
        bits in prop::collection::vec(any::<u32>(), 1..40), index in any::<prop::sample::Index>(), bit in 0u32..32,
        tokens in any::<[u32; 2]>(),
    ) {
        let row: Vec<f32> = bits.iter().map(|bits| f32::from_bits(*bits)).collect();
        let mut changed = bits;
        let index = index.index(changed.len());
        changed[index] ^= 1 << bit;
        let changed: Vec<f32> = changed.iter().map(|bits| f32::from_bits(*bits)).collect();

        prop_assert_ne!(embedded_row_checksum(tokens[0], &row), embedded_row_checksum(tokens[0], &changed));
        prop_assert_eq!(embedded_row_checksum(tokens[0], &row) == embedded_row_checksum(tokens[1], &row), tokens[0] == tokens[1]);
    }
}

#[test]
fn swapping_values_changes_the_checksum() {
    let row: Vec<f32> = (0..24).map(|x| x as f32).collect();
    let original = embedded_row_checksum(7, &row);

    for (a, b) in [(0, 1), (0, 2), (1, 9), (0, 8), (3, 23)] {
        let mut swapped = row.clone();
        swapped.swap(a, b);
        assert_ne!(embedded_row_checksum(7, &swapped), original, "{a} and {b}");
    }
    assert_ne!(fold(fold(0, 1), 2), fold(fold(0, 2), 1));
}
