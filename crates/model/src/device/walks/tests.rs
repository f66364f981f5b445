//! Walks visit every row once, after the rows before it, with the state of the right tokens.

use super::*;
use crate::footprint::state_slots;

/// Returns a random tree of segments, each with up to 40 rows.
fn random_tree(rng: &mut fastrand::Rng, count: usize) -> Vec<Segment> {
    let mut segments: Vec<Segment> = Vec::new();
    for index in 0..count {
        let parent = (index > 0 && rng.u8(..) > 20).then(|| rng.usize(..index));
        let start = segments.last().map_or(0, |last| last.rows.end);
        let position = parent.map_or(0, |parent| segments[parent].position + segments[parent].rows.len());
        segments.push(Segment { rows: start..start + rng.usize(1..40), position, parent, adapter: 0 });
    }
    segments
}

/// Returns the rows of the tokens up to the end of a segment.
fn path(segments: &[Segment], end: usize) -> Vec<u32> {
    let mut rows = segments[end].parent.map_or_else(Vec::new, |parent| path(segments, parent));
    rows.extend(segments[end].rows.clone().map(|row| row as u32));
    rows
}

#[test]
fn every_row_is_computed_once_with_the_state_of_the_tokens_before_it() {
    let mut rng = fastrand::Rng::with_seed(1);
    for count in (1..60).chain([400]) {
        let segments = random_tree(&mut rng, count);
        let rows = segments.last().unwrap().rows.end;
        let walks = Walks::new(&segments, &CacheAccess::default());
        assert!(walks.starts.len() <= MAX_WALKS + 1);

        let mut computed = 0;
        for visits in walks.starts.windows(2) {
            // a state is the list of rows that it has seen
            let mut state = Vec::new();
            let mut slots = vec![Vec::new(); state_slots(rows)];
            for &[row, len, from, keep] in &walks.visits[visits[0] as usize..visits[1] as usize] {
                match from {
                    NONE => state = Vec::new(),
                    CONTINUE => {}
                    slot => state = slots[slot as usize].clone(),
                }
                state.extend(row..row + len);
                if keep != NONE {
                    slots[keep as usize] = state.clone();
                }

                let segment = segments.iter().position(|segment| segment.rows.start == row as usize).unwrap();
                assert_eq!(state, path(&segments, segment));
                for pair in state.windows(2) {
                    assert_eq!(walks.previous[pair[1] as usize], pair[0]);
                }
                assert_eq!(walks.previous[state[0] as usize], NONE);
                computed += len as usize;
            }
        }
        assert_eq!(computed, rows);
    }
}
