//! Tests the selection of GPUs and the timeout of checks. tests/src/gpu/start.rs runs the command.

use super::*;

#[test]
fn all_gpus_from_the_first_are_checked_and_each_once() {
    let select = |text: &str, count| select_gpus(&text.parse().unwrap(), count);
    assert_eq!(select("cuda", 3), [0, 1, 2]);
    assert_eq!(select("cuda:1", 3), [1, 2]);
    assert_eq!(select("cuda:2,0,2", 3), [0, 2]);
    assert_eq!(select("cuda:5", 3), [5]);
    assert_eq!(select("cuda", 0), [0]);
}

#[test]
fn a_check_that_hangs_is_an_error() {
    let (_never_sends, blocked) = mpsc::channel::<()>();
    let check = RunningCheck::start(move || Ok(blocked.recv()));
    let error = check.wait(Duration::from_millis(10)).unwrap_err();
    assert!(error.to_string().starts_with("the check hangs"), "{error}");
}
