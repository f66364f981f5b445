//! Tests the endings of rendered texts.

use super::*;

#[test]
fn texts_end_with_eos_as_in_their_trainer() {
    for (ending, text, expected) in [
        (Ending::SpaceAndEos, "four</s>", "four</s>"),
        (Ending::SpaceAndEos, "four</s>\n\n", "four</s>"),
        (Ending::SpaceAndEos, "four<end_of_turn>\n", "four<end_of_turn> </s>"),
        (Ending::SpaceAndEos, "four ", "four  </s>"),
        (Ending::EosWithoutTemplate, "four\n", "four\n</s>"),
        (Ending::EosWithoutTemplate, "four</s>", "four</s>"),
        (Ending::RewardToken, "four\n", "four\n"),
    ] {
        assert_eq!(FinalToken { id: 2, token: "</s>".to_owned(), ending }.append_to(text.into()), expected);
    }
}
