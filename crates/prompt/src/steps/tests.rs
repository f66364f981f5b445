//! Tests the positions that each rule selects.

use super::*;

#[test]
fn step_positions_are_token_counts_within_the_conversation() {
    let ids = [4, 9, 5, 9, 9];
    assert!(Steps::None.positions(&ids).unwrap().is_empty());
    assert_eq!(Steps::After(9).positions(&ids).unwrap()[..], [2, 4, 5]);
    assert!(Steps::After(7).positions(&ids).unwrap().is_empty());
    assert_eq!(Steps::At([1, 5].into()).positions(&ids).unwrap()[..], [1, 5]);
    for invalid in [0, 6] {
        let error = Steps::At([1, invalid].into()).positions(&ids).unwrap_err();
        assert_eq!(error.to_string(), format!("cannot read a score after {invalid} tokens, the conversation has 5"));
    }
}
