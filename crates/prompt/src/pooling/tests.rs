//! Tests the rule on token ids. A golden checkpoint tests the scores.

use super::*;

#[test]
fn a_score_is_read_at_the_last_token_that_is_no_padding() {
    let pooling = Pooling::BeforePadding { id: 2, token: "</s>".to_owned(), origin: "the pad_token_id of config.json" };
    for (ids, expected) in [
        (&[1, 5, 6, 2][..], &[1, 5, 6][..]),
        (&[1, 5, 6, 2, 2], &[1, 5, 6]),
        (&[1, 2, 6], &[1, 2, 6]),
        (&[2, 2, 5], &[2, 2, 5]),
        (&[2, 2, 2], &[2]),
        (&[2], &[2]),
        (&[], &[]),
    ] {
        assert_eq!(pooling.ids_to_read(ids), expected, "{ids:?}");
        assert_eq!(Pooling::default().ids_to_read(ids), ids);
    }
    assert_eq!(pooling.to_string(), "at the last token that is not </s> (2), the pad_token_id of config.json");
}

#[test]
fn a_process_reward_model_is_read_after_each_step() {
    let pooling = Pooling::LastStep { id: 9, token: "<extra_0>".to_owned() };
    assert_eq!(pooling.ids_to_read(&[1, 9, 5, 9, 2]), [1, 9, 5, 9]);
    assert_eq!(pooling.steps(), Steps::After(9));
    assert_eq!(Pooling::Last.steps(), Steps::None);
}
