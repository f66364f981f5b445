//! Tests of the memory that inputs need.

use conversation::Role;

use super::*;
use crate::scoring::Scorer;

#[test]
fn a_group_costs_its_prompt_for_each_response() {
    let prompt = vec![Message::new(Role::User, "x".repeat(1000))];
    let responses = ["aa", "bb", "cc"].map(str::to_owned).to_vec();
    let size = Scorer::Head.size(&ScoreInput::valid(Input::group(prompt, responses)), &Steps::None);
    assert_eq!((size.text_bytes, size.min_result_bytes), (3006 + 3 * TURN_MARKER_BYTES, 3 * CONVERSATION_BYTES));
}

#[test]
fn too_many_conversations_for_the_memory_limit_are_refused() {
    let max = MEMORY_LIMIT / CONVERSATION_BYTES;
    assert_eq!(ScoreInput::check_memory(max), Ok(()));
    assert_eq!(ScoreInput::check_memory(max + 1), Err(Problem::too_large(MEMORY_LIMIT + CONVERSATION_BYTES)));
    assert!(ScoreInput::check_memory(usize::MAX).is_err());
}
