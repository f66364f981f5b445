//! Tests of blocks, tiles, pooled rows and runs of keys for random prefix trees.

use std::sync::Arc;

use proptest::prelude::*;

use super::*;
use crate::Packer;

const TILE_ROWS: usize = 32;

/// Generates groups of sequences that share a prompt. Some prompts are longer than a tile.
fn batches() -> impl Strategy<Value = PackedBatch> {
    let sequence = (0u32..3, 0usize..90, prop::collection::vec(0u32..2, 1..50));
    prop::collection::vec(sequence, 1..12).prop_map(|sequences| {
        let mut packer = Packer::default();
        for (prompt, len, response) in sequences {
            let prompt = (0..len).map(|i| 10 + prompt + (i as u32 % 5));
            packer.push(prompt.chain(response).collect::<Arc<[u32]>>());
        }
        packer.pack()
    })
}

/// Returns the position of each row, computed from the segments.
fn positions(batch: &PackedBatch) -> Vec<u32> {
    let of_segment = |segment: &Segment| segment.position as u32..(segment.position + segment.rows.len()) as u32;
    batch.segments.iter().flat_map(of_segment).collect()
}

/// Checks that the tiles of a block are contiguous, that each lies in one segment, and that their positions are
/// correct.
fn check_tiles(plan: &StepPlan, block: &RowBlock) {
    assert_eq!(block.sources.len(), block.positions.len());
    let mut row = 0;
    for tile in &block.tiles {
        assert_eq!(tile.rows.start, row);
        assert!((1..=TILE_ROWS).contains(&tile.rows.len()), "a tile of {} rows", tile.rows.len());
        let segment = &plan.segments[tile.segment];
        assert_eq!(block.positions[row] as usize, tile.position);
        for row in tile.rows.clone() {
            let source = block.sources[row] as usize;
            assert!(segment.rows.contains(&source));
            assert_eq!(block.positions[row] as usize, segment.position + source - segment.rows.start);
        }
        row = tile.rows.end;
    }
    assert_eq!(row, block.positions.len());
}

fn check_blocks(batch: &PackedBatch, plan: &StepPlan, max_rows: usize) {
    let sources: Vec<u32> = plan.blocks.iter().flat_map(|block| block.sources.clone()).collect();
    assert_eq!(sources, (0..batch.tokens.len() as u32).collect::<Vec<_>>());
    let actual: Vec<u32> = plan.blocks.iter().flat_map(|block| block.positions.clone()).collect();
    assert_eq!(actual, positions(batch));
    assert_eq!(plan.positions, positions(batch).into_iter().max().unwrap() as usize + 1);

    for block in &plan.blocks {
        assert!((1..=max_rows).contains(&block.positions.len()));
        check_tiles(plan, block);
        // a tile is full, or ends with its segment or block
        for (tile, next) in block.tiles.iter().zip(block.tiles.iter().skip(1)) {
            assert!(tile.rows.len() == TILE_ROWS || tile.segment != next.segment);
        }
    }
}

fn check_pooled(batch: &PackedBatch, plan: &StepPlan, max_rows: usize) {
    let sources: Vec<u32> = plan.pooled.iter().flat_map(|block| block.sources.clone()).collect();
    let mut unique = sources.clone();
    unique.sort_unstable();
    unique.dedup();
    assert_eq!(unique.len(), sources.len(), "a row is pooled twice");

    assert_eq!(plan.pooled_index.len(), batch.ends.len());
    for (&row, &end) in plan.pooled_index.iter().zip(&batch.ends) {
        assert_eq!(sources[row] as usize, batch.segments[end].rows.end - 1);
    }

    let positions = positions(batch);
    for block in &plan.pooled {
        assert!((1..=max_rows).contains(&block.sources.len()));
        check_tiles(plan, block);
        for (&source, &position) in block.sources.iter().zip(&block.positions) {
            assert_eq!(position, positions[source as usize]);
        }
    }
}

/// Checks that each of the joined `segments` has the keys that its last token has in the batch.
fn check_runs(batch: &PackedBatch, segments: &[Segment]) {
    let positions = positions(batch);
    for (index, segment) in segments.iter().enumerate() {
        let last = batch.segments.iter().find(|last| last.rows.end == segment.rows.end);
        let path: Vec<&Segment> =
            std::iter::successors(last, |segment| Some(&batch.segments[segment.parent?])).collect();
        let expected: Vec<usize> = path.iter().rev().flat_map(|segment| segment.rows.clone()).collect();

        let runs = key_runs(segments, index);
        assert_eq!(runs.iter().flat_map(|run| run.row..run.row + run.len).collect::<Vec<_>>(), expected);
        assert!(runs.iter().all(|run| positions[run.row] as usize == run.position));
    }
}

proptest! {
    #[test]
    fn a_plan_covers_its_batch(batch in batches(), max_rows in 1usize..200) {
        let plan = StepPlan::new(&batch, BlockSize::up_to(max_rows), TILE_ROWS);
        check_blocks(&batch, &plan, max_rows);
        check_pooled(&batch, &plan, max_rows);
        check_runs(&batch, &plan.segments);
        check_runs(&batch, &join_between_forks(&batch.segments));
    }

    #[test]
    fn a_range_is_split_into_the_fewest_even_parts(start in 0usize..50, len in 0usize..500, max_rows in 0usize..70) {
        let parts: Vec<_> = split_evenly(start..start + len, max_rows).collect();
        prop_assert_eq!(parts.len(), len.div_ceil(max_rows.max(1)));
        let lengths = || parts.iter().map(|part| part.len());
        if let Some((shortest, longest)) = lengths().min().zip(lengths().max()) {
            prop_assert!(shortest >= 1 && longest <= max_rows.max(1) && longest - shortest <= 1);
        }
        let rows: Vec<_> = parts.into_iter().flatten().collect();
        prop_assert_eq!(rows, (start..start + len).collect::<Vec<_>>());
    }
}

#[test]
fn the_plan_of_a_small_group_matches_a_hand_computed_one() {
    let mut packer = Packer::default();
    let prompt = || 0..40u32;
    packer.push(prompt().chain([100, 101]).collect());
    packer.push(prompt().chain([200]).collect());
    packer.push(prompt().chain([100, 101]).collect());
    let batch = packer.pack();
    let plan = StepPlan::new(&batch, BlockSize::up_to(64), TILE_ROWS);

    let tile = |rows, position, segment| QueryTile { rows, position, segment };
    // segments are numbered in the order of the stack, which returns the last response first
    assert_eq!(batch.ends, [2, 1, 2]);
    assert_eq!(plan.blocks.len(), 1);
    assert_eq!(plan.blocks[0].tiles, [tile(0..32, 0, 0), tile(32..41, 32, 0), tile(41..43, 40, 1)]);

    let run = |position, row, len| KeyRun { position, row, len };
    assert_eq!(key_runs(&plan.segments, 1), [run(0, 0, 40), run(40, 41, 2)]);

    assert_eq!(plan.pooled_index, [1, 0, 1]);
    assert_eq!(plan.pooled[0].sources, [40, 42]);
    assert_eq!(plan.pooled[0].positions, [40, 41]);
    assert_eq!(plan.positions, 42);
}

#[test]
fn an_empty_batch_has_an_empty_plan() {
    let plan = StepPlan::new(&Packer::default().pack(), BlockSize::up_to(64), TILE_ROWS);
    let empty = StepPlan {
        segments: Vec::new(),
        blocks: Vec::new(),
        pooled: Vec::new(),
        pooled_index: Vec::new(),
        positions: 0,
    };
    assert_eq!(plan, empty);
}

#[test]
fn a_segment_is_joined_only_with_its_adjacent_parent() {
    let segment = |rows, position, parent| Segment { rows, position, parent, adapter: 0 };

    // a root with two children; the second child comes first and has a child of its own
    let tree =
        [segment(0..4, 0, None), segment(4..6, 4, Some(0)), segment(6..9, 6, Some(1)), segment(9..12, 4, Some(0))];
    assert_eq!(join_segments(&tree), [segment(0..9, 0, None), segment(9..12, 4, Some(0))]);
    assert_eq!(join_between_forks(&tree), [tree[0].clone(), segment(4..9, 4, Some(0)), tree[3].clone()]);

    // another conversation after the last row of the first one is not joined with it
    let unrelated = [segment(0..4, 0, None), segment(4..8, 0, None)];
    assert_eq!(join_segments(&unrelated), unrelated);
}

#[test]
fn read_positions_add_only_pooled_rows_to_a_plan() {
    let mut packer = Packer::default();
    packer.push((0..4096).collect());
    let batch = packer.pack();
    let plain = StepPlan::new(&batch, BlockSize::up_to(512), TILE_ROWS);

    for distance in [1, 2, 16] {
        let reads: Vec<_> = (distance..=4096).step_by(distance).map(|tokens| (0, tokens)).collect();
        let batch = batch.clone().with_reads(&reads);
        let plan = StepPlan::new(&batch, BlockSize::up_to(512), TILE_ROWS);

        assert_eq!((&plan.segments, &plan.blocks), (&plain.segments, &plain.blocks));
        assert_eq!(join_between_forks(&batch.segments), plain.segments);
        assert_eq!(plan.pooled.iter().map(|block| block.tiles.len()).sum::<usize>(), reads.len() / TILE_ROWS);
    }
}
