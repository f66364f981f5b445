//! Reads packed weights back, so that tests can compare them with their source.

use super::{FloatWeights, Numbers, StripWeights};

impl StripWeights {
    /// Returns the matrix `[depth, width]`.
    pub fn unpacked(self) -> Vec<f32> {
        let Self { depth, width, strip_columns: columns, .. } = self;
        let Numbers::Float(FloatWeights { values, start }) = self.numbers else {
            unreachable!("tests unpack no rounded weights")
        };
        let row = |row: usize| {
            (0..width).map(move |column| start + (column / columns * depth + row) * columns + column % columns)
        };
        let value = |index: usize| values.widened(index..index + 1, &mut [0.0])[0];
        let values: Vec<f32> = (0..depth).flat_map(row).map(value).collect();
        assert_eq!(values.len(), depth * width);
        values
    }
}
