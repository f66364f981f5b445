//! Tests of the memory that inputs need.

use prompt::Role;

use super::*;

#[test]
fn a_group_costs_its_prompt_for_each_response() {
    let prompt = vec![Message::new(Role::User, "x".repeat(1000))];
    let responses = ["aa", "bb", "cc"].map(str::to_owned).to_vec();
    assert_eq!(ScoreInput::new(3, Ok(Input::Group { prompt, responses })).bytes, 3006 + 3 * CONVERSATION_BYTES);
}

#[test]
fn too_many_conversations_for_the_memory_limit_are_refused() {
    let max = MEMORY_LIMIT / CONVERSATION_BYTES;
    assert_eq!(ScoreInput::check_memory(max), Ok(()));
    assert_eq!(ScoreInput::check_memory(max + 1), Err(Problem::too_large(MEMORY_LIMIT + CONVERSATION_BYTES)));
    assert!(ScoreInput::check_memory(usize::MAX).is_err());
}
