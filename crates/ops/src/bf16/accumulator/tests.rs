//! Compares the product of blocks with real AMX. `check_widths` runs the emulation, and AMX where there is one.

use pulp::bytemuck::{cast, pod_read_unaligned};

use super::*;
use crate::bf16::blocks::Line;
use crate::check_widths;

/// Recordings of `TDPBF16PS` on a Xeon, which must never be replaced by results of the emulation.
const RECORDS: &[u8] = include_bytes!("tdpbf16ps.bin");

/// Four tiles: rows, columns, the sums before the instruction, and the sums after it.
type Record = [[Line; HALF]; 4];

/// Repeats a recorded instruction in each quarter of a block. Calls `meanwhile` while the sums are in the accumulator.
fn replay(record: &[u8], meanwhile: impl Fn()) {
    let [rows, columns, before, after]: Record = pod_read_unaligned(record);
    let four_times = |tile: [Line; HALF]| [tile.map(|line| [line; 2]); 2];
    let mut sums = cast(four_times(before));

    let mut accumulator = Accumulator::fastest();
    accumulator.begin(Some(&sums));
    meanwhile();
    accumulator.add(&cast([rows; 2]), &cast([columns; 2]), Reused::Columns);
    accumulator.store(&mut sums);
    assert!(four_times(after) == cast::<_, [[[Line; 2]; HALF]; 2]>(sums));
}

#[test]
fn products_have_the_recorded_bits_of_amx() {
    assert_eq!(RECORDS.len(), 6 * size_of::<Record>());
    check_widths("records", || RECORDS.chunks(size_of::<Record>()).for_each(|record| replay(record, || ())));
}

#[test]
fn a_product_within_another_changes_neither() {
    let records: Vec<_> = RECORDS.chunks(size_of::<Record>()).collect();
    replay(records[0], || replay(records[1], || ()));
}

#[test]
fn the_tiles_of_a_thread_have_one_owner_at_a_time() {
    let owner = Exclusive::take(|| ()).unwrap();
    for _ in 0..2 {
        assert!(Exclusive::take(|| panic!("the tiles are configured again")).is_none());
    }
    assert!(std::thread::spawn(|| Exclusive::take(|| ()).is_some()).join().unwrap());

    drop(owner);
    assert!(Exclusive::take(|| ()).is_some());
}

#[test]
fn amx_passes_the_probe() {
    assert!(probe(None).as_flattened().iter().all(|sum| sum.is_normal()));
    if let Err(reason) = check_amx() {
        assert_ne!(reason, NoAmx::OtherBits);
        println!("SKIPPED: {reason}, so only the emulation is tested");
    }
}
