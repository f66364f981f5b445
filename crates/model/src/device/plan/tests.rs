//! Tests of the plan that is sent to a device.

use std::sync::Arc;

use batch::Packer;

use super::*;

fn batch(sequences: &[&[u32]]) -> PackedBatch {
    let mut packer = Packer::default();
    sequences.iter().for_each(|&sequence| packer.push(Arc::from(sequence)));
    packer.pack()
}

#[test]
fn scoring_every_prefix_plans_the_same_tiles_as_scoring_once() {
    let tokens: Vec<u32> = (0..200).collect();
    let prefixes: Vec<&[u32]> = (70..=200).map(|len| &tokens[..len]).collect();
    let every = batch(&prefixes);
    let once = batch(&[&tokens]);
    assert_eq!((every.segments.len(), once.segments.len()), (131, 1));

    let plan = |batch| DevicePlan::new(batch, SplitLimits { parts: 1, tile_rows: SHORT_TILE_ROWS });
    let every = plan(&every);
    let once = plan(&once);

    assert_eq!(
        (&every.parts, every.pooled_rows),
        (&vec![Part { rows: 0..200, tiles: 0..4, adapter_tiles: 0..0 }], 131)
    );
    // the same tiles, and a single merged segment after the tiles of the pooled rows
    assert_eq!(every.words[..4 * RECORD_WORDS], once.words[..4 * RECORD_WORDS]);
    assert_eq!(every.words[every.starts.segments..every.starts.tokens], [0, 0, NO_PARENT, 0]);
    let pooled = every.words[every.starts.pooled_tiles..every.starts.segments].as_chunks::<RECORD_WORDS>().0;
    assert_eq!(pooled, [[0, 64, 69, 0], [64, 64, 133, 0], [128, 3, 197, 0]]);
}

/// Returns conversations of these lengths that share no prefix.
fn unshared_batch(lens: &[u32]) -> PackedBatch {
    let tokens = |(index, &len): (usize, &u32)| (0..len).map(|i| index as u32 + i).collect::<Vec<u32>>();
    let sequences: Vec<Vec<u32>> = lens.iter().enumerate().map(tokens).collect();
    batch(&sequences.iter().map(Vec::as_slice).collect::<Vec<_>>())
}

#[test]
fn only_large_steps_are_split_and_at_a_matmul_tile_boundary() {
    let plan = |lens: &[u32]| DevicePlan::new(&unshared_batch(lens), SplitLimits { parts: MAX_PARTS, tile_rows: 128 });
    let small = plan(&[4000, 95]);
    assert_eq!(small.parts, [Part { rows: 0..4095, tiles: 0..33, adapter_tiles: 0..0 }]);

    let large = plan(&[1200, 3000]);
    // the boundary is inside the longer conversation, whose tiles end there and start again
    assert_eq!(
        large.parts,
        [
            Part { rows: 0..2112, tiles: 0..17, adapter_tiles: 0..0 },
            Part { rows: 2112..4200, tiles: 17..34, adapter_tiles: 0..0 }
        ]
    );

    let tiles = large.words[..large.starts.pooled_tiles].as_chunks::<RECORD_WORDS>().0;
    let mut rows: Vec<_> = tiles.iter().map(|&[row, rows, position, segment]| (row, rows, position, segment)).collect();
    rows.sort_unstable();
    assert_eq!(rows[16..18], [(2048, 64, 2048, 0), (2112, 128, 2112, 0)]);
    assert_eq!(rows.iter().map(|tile| tile.1).sum::<u32>(), 4200);
}

#[test]
fn long_conversations_get_long_tiles() {
    let rows =
        |lens: &[u32]| DevicePlan::new(&unshared_batch(lens), SplitLimits { parts: 1, tile_rows: 128 }).tile_rows;
    assert_eq!([rows(&[500, 300]), rows(&[60, 50, 64]), rows(&[70, 70]), rows(&[100, 20, 30, 40])], [128, 64, 128, 64]);
}

#[test]
fn pooled_tiles_end_at_gaps_and_read_positions_add_no_visits() {
    let batch = unshared_batch(&[200]).with_reads(&[(0, 10), (0, 11), (0, 12), (0, 14), (0, 199)]);
    let plan = DevicePlan::new(&batch, SplitLimits { parts: 1, tile_rows: SHORT_TILE_ROWS }).with_walks();

    let pooled = plan.words[plan.starts.pooled_tiles..plan.starts.segments].as_chunks::<RECORD_WORDS>().0;
    assert_eq!(pooled, [[0, 3, 9, 0], [3, 1, 13, 0], [4, 2, 198, 0]]);
    assert_eq!(plan.pooled_tiles, 3);
    assert_eq!(plan.starts.walks - plan.starts.visits, RECORD_WORDS);
}

#[test]
fn rows_of_adapters_have_tiles_and_those_of_the_base_have_none() {
    let with_adapter = |adapter: u32, len: u32| [vec![crate::ADAPTER_ID_BASE + adapter], (0..len).collect()].concat();
    let sequences = [with_adapter(1, 20), (0..2100).collect(), with_adapter(2, 5), with_adapter(1, 2100)];
    let sequences: Vec<&[u32]> = sequences.iter().map(Vec::as_slice).collect();
    let plan = DevicePlan::new(&batch(&sequences), SplitLimits { parts: MAX_PARTS, tile_rows: 128 });

    let tiles = plan.words[plan.starts.adapter_tiles..plan.starts.pooled_adapter_tiles].as_chunks::<RECORD_WORDS>().0;
    // both conversations with the first adapter share their first 20 tokens
    let rows = |adapter: u32| tiles.iter().filter(|tile| tile[2] == adapter).map(|tile| tile[1]).sum::<u32>();
    assert_eq!((rows(0), rows(1), tiles.len()), (2100, 5, 1 + 2100_usize.div_ceil(16)));
    assert!(tiles.iter().all(|tile| tile[1] <= 16));

    // each part has the tiles of its rows
    for part in &plan.parts {
        let inside = |tile: &[u32; RECORD_WORDS]| part.rows.contains(&(tile[0] as usize));
        assert!(tiles[part.adapter_tiles.clone()].iter().all(inside), "{part:?}");
    }
    assert_eq!(plan.parts.iter().map(|part| part.adapter_tiles.len()).sum::<usize>(), tiles.len());

    let pooled: Vec<_> = plan.pooled_adapters.iter().map(|rows| (rows.adapter, rows.rows.len())).collect();
    assert_eq!((pooled, plan.pooled_adapter_tiles), (vec![(2, 1), (1, 2), (0, 1)], 2));
}
