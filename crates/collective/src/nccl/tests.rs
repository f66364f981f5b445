//! Tests of the parts that call no library. `tests/src/gpu/nccl.rs` tests communicators, with a fake of NCCL.

use super::transfers::{LocalCopy, Transfer};
use super::*;
use crate::Collective;
use crate::tcp::tests as tcp;

#[cfg(target_os = "linux")]
#[test]
fn a_missing_or_wrong_library_is_named_in_the_error() {
    let error = Library::load(&["libassay-absent.so.2", "libassay-absent.so"], |_| Ok(())).err().unwrap();
    assert!(error.contains("libassay-absent.so.2: cannot open"), "{error}");
    assert!(error.contains("; libassay-absent.so: cannot open"), "{error}");

    let error = Library::load(&["libc.so.6"], |_| Ok(())).err().unwrap();
    assert!(error.contains("undefined symbol: ncclGetVersion"), "{error}");
}

#[test]
fn without_cuda_there_is_an_error_and_no_panic() {
    // with CUDA installed, this test only checks that nothing panics
    match Nccl::available() {
        Ok(version) => assert!(version.starts_with("2."), "{version}"),
        Err(error) => assert!(error.to_string().contains(" cannot be loaded: lib"), "{error}"),
    }
    match Library::get() {
        Ok(library) => assert!(library.version().unwrap() > 20_000),
        Err(error) => assert!(error.to_string().starts_with("NCCL cannot be loaded: libnccl.so.2: "), "{error}"),
    }
}

#[test]
fn the_configuration_is_that_of_nccl_2_28() {
    let config = calls::config(None);
    // size_t, two unsigned, four int, a pointer, two int, a pointer, six int
    assert_eq!((config.size, config.magic, config.version, config.blocking), (80, 0xcafe_beef, 22_800, 0));
    assert_eq!((config.maxCTAs, config.nvlinkCentricSched), (i32::MIN, i32::MIN));
    assert!(config.netName.is_null() && config.commName.is_null());
}

#[test]
fn versions_are_written_with_dots() {
    assert_eq!([library::format_version(23_203), library::format_version(21_903)], ["2.32.3", "2.19.3"]);
}

#[test]
fn all_byte_values_reach_all_ranks_over_threads_and_tcp() {
    let bytes: [u8; 256] = std::array::from_fn(|value| value as u8);
    let share =
        |control: &dyn Collective| forming::broadcast_bytes(control, (control.rank() == 0).then_some(&bytes)).unwrap();
    assert_eq!(crate::tests::on_each_rank(3, |rank| share(rank)), [bytes; 3]);
    assert_eq!(tcp::on_each_rank(tcp::GROUP, |rank| share(&rank)), [bytes; 3]);
}

#[test]
fn numbers_that_are_not_bytes_are_refused() {
    let bytes = |numbers: &[f32]| forming::numbers_to_bytes::<3>(numbers.to_vec());
    assert_eq!(bytes(&[0.0, 1.0, 255.0]).unwrap(), [0, 1, 255]);
    for invalid in
        [&[1.0, 2.0][..], &[1.0, 2.0, 3.0, 4.0], &[1.0, 2.5, 3.0], &[1.0, 2.0, 256.0], &[-1.0, f32::NAN, 0.0]]
    {
        assert!(matches!(bytes(invalid), Err(Error::Connection(_))), "{invalid:?}");
    }
}

#[test]
fn an_exchange_splits_rows_into_slices_and_skips_empty_ones() {
    let row = RowFormat { width: 10, dtype: Dtype::Bf16 };
    let split = RowSplit::new(4, 3);

    let (local, peers) = transfers::exchange(1, split, row, 1000, 5000);
    assert_eq!(local, LocalCopy { from: 1040, to: 5020, rows: 1 });
    let send = |peer, address, rows| Transfer::Send { peer, address, rows };
    let receive = |peer, address, rows| Transfer::Receive { peer, address, rows };
    assert_eq!(peers, [send(0, 1000, 2), receive(0, 5000, 1), send(2, 1060, 1), receive(2, 5040, 1)]);

    let (local, peers) = transfers::all_gather(1, split, row, 9000, 5000);
    assert_eq!(local, LocalCopy { from: 9000, to: 5040, rows: 1 });
    assert_eq!(peers, [send(0, 9000, 1), receive(0, 5000, 2), send(2, 9000, 1), receive(2, 5060, 1)]);

    // a single row belongs to rank 0
    let split = RowSplit::new(1, 3);
    assert_eq!(transfers::exchange(1, split, row, 1000, 5000).1, [send(0, 1000, 1)]);
    assert_eq!(transfers::exchange(0, split, row, 1000, 5000).1, [receive(1, 5020, 1), receive(2, 5040, 1)]);
    assert_eq!(transfers::all_gather(1, split, row, 9000, 5000).1, [receive(0, 5000, 1)]);
}
