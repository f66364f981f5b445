//! The input of a matmul, packed in the order in which a tile reads it.
//!
//! The rows form strips of `STRIP_ROWS` rows, of which the last may have fewer. Each strip holds chunks of `UNROLL`
//! columns, `[chunk][row][column of the chunk]`, followed by the remaining columns, `[column][row]`.

use crate::tile::{STRIP_ROWS, UNROLL};

/// Packs the first columns of a strip of rows `[rows, width]`. It packs as many columns as fill `packed`.
#[inline(always)]
pub(crate) fn pack_strip(rows: &[f32], width: usize, packed: &mut [f32]) {
    let row_count = rows.len() / width;
    let depth = packed.len() / row_count;
    let unrolled_columns = depth / UNROLL * UNROLL;
    let (chunks, remainder) = packed.split_at_mut(unrolled_columns * row_count);

    let (chunks, _) = chunks.as_chunks_mut::<UNROLL>();
    if row_count == STRIP_ROWS {
        pack_whole_strip(rows, width, chunks.as_chunks_mut().0);
    } else {
        for (index, chunk) in chunks.chunks_exact_mut(row_count).enumerate() {
            for (row, chunk_row) in chunk.iter_mut().enumerate() {
                chunk_row.copy_from_slice(&rows[row * width + index * UNROLL..][..UNROLL]);
            }
        }
    }

    for (index, column) in remainder.chunks_exact_mut(row_count).enumerate() {
        for (value, row) in column.iter_mut().zip(rows.chunks_exact(width)) {
            *value = row[unrolled_columns + index];
        }
    }
}

/// Packs the chunks of a strip that has all its rows.
#[inline(always)]
fn pack_whole_strip(rows: &[f32], width: usize, chunks: &mut [[[f32; UNROLL]; STRIP_ROWS]]) {
    for (row, numbers) in rows.chunks_exact(width).take(STRIP_ROWS).enumerate() {
        for (chunk, &numbers) in chunks.iter_mut().zip(numbers.as_chunks().0) {
            chunk[row] = numbers;
        }
    }
}
