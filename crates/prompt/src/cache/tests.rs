//! Tests that the cache does not change any ids, and that repeated prompts are not tokenized again.

use std::path::Path;

use conversation::{Input, Message, Role};
use proptest::prelude::*;

use super::*;
use crate::{Encoder, Options, Sources};

const CHECKPOINTS: [&str; 4] = ["gemma2-v4", "gemma2-v5", "llama-sharded", "qwen3"];

fn encoder(checkpoint: &str) -> Encoder {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/golden").join(checkpoint);
    let tokenizer = std::fs::read(folder.join("tokenizer.json")).unwrap();
    let tokenizer_config = std::fs::read(folder.join("tokenizer_config.json")).ok();
    let chat_template = std::fs::read(folder.join("chat_template.jinja")).ok();
    Encoder::new(&Sources { tokenizer, tokenizer_config, chat_template, ..Sources::default() }).unwrap()
}

/// Pieces of random texts: tokens after which a text can be split, and characters that can surround them.
fn pieces() -> impl Strategy<Value = String> {
    let tokens = [
        "<bos>", "<eos>", "<start_of_turn>", "<end_of_turn>", "<|begin_of_text|>", "<|eot_id|>", "<|start_header_id|>",
        "<|end_header_id|>", "<|im_start|>", "<|im_end|>", "<think>", "</think>", "<|endoftext|>",
    ];
    let plain =
        [" ", "\n", "\n\n", "  ", "user\n", "model\n", "Jane has 12 apples. ", "é", "の", "🙂", "<", "|>", "\t"];
    let piece = prop_oneof![
        prop::sample::select(tokens.to_vec()).prop_map(str::to_owned),
        prop::sample::select(plain.to_vec()).prop_map(str::to_owned),
        prop::sample::select(vec!["the quick brown fox ".repeat(8), "x".repeat(200), " \n".repeat(100)]),
        any::<String>(),
    ];
    prop::collection::vec(piece, 1..12).prop_map(|pieces| pieces.concat())
}

/// Checks that ids and errors are the same without a cache, and twice with it.
fn check_same_ids(plain: &Encoder, cached: &Encoder, input: &Input, options: &Options) -> Result<(), TestCaseError> {
    let expected = plain.encode(input, options);
    for _ in 0..2 {
        prop_assert_eq!(&cached.encode(input, options).items, &expected.items, "{:?}", input);
    }
    Ok(())
}

#[test]
fn ids_are_the_same_with_a_cache() {
    for checkpoint in CHECKPOINTS {
        let plain = encoder(checkpoint);
        let cached = encoder(checkpoint).with_cache(1 << 20);
        let config =
            ProptestConfig { cases: fuzz::by_depth(100, 300), failure_persistence: None, ..ProptestConfig::default() };
        let inputs = (prop::collection::vec(pieces(), 2..5), any::<bool>());
        let run = |input: (Vec<String>, bool)| {
            let (texts, strict) = input;
            let options = Options::default().or_strict(strict);
            let roles = [Role::User, Role::Assistant].into_iter().cycle();

            let messages: Vec<_> = roles.zip(&texts).map(|(role, text)| Message::new(role, text.as_str())).collect();
            let responses = texts[1..].to_vec();
            check_same_ids(&plain, &cached, &Input::text(texts[0].clone()), &options)?;
            check_same_ids(&plain, &cached, &Input::messages(messages[..2].to_vec()), &options)?;
            check_same_ids(&plain, &cached, &Input::messages(messages), &options)?;
            check_same_ids(
                &plain,
                &cached,
                &Input::group(vec![Message::new(Role::User, &*texts[0])], responses),
                &options,
            )
        };
        proptest::test_runner::TestRunner::new(config).run(&inputs, run).unwrap();

        let (hits, _) = cached.cache_hits_and_misses();
        assert!(hits > 100, "{checkpoint}: only {hits} hits");
    }
}

#[test]
fn a_prompt_that_comes_again_is_not_tokenized_again() {
    for checkpoint in CHECKPOINTS {
        let encoder = encoder(checkpoint).with_cache(1 << 20);
        let prompt = "How many apples has Jane? ".repeat(20);

        let encode = |response: &str| {
            let messages = vec![Message::new(Role::User, &*prompt), Message::new(Role::Assistant, response)];
            encoder.encode(&Input::messages(messages), &Options::default())
        };
        let first = encode("She has eight.");
        let second = encode("I do not know.");
        assert!(first.tokenized_bytes > prompt.len() && second.tokenized_bytes < 100, "{checkpoint}");
        assert_eq!(encoder.cache_hits_and_misses(), (1, 1));

        // both start with the tokens of the prompt and differ soon after
        let ids = |batch: &crate::Batch| batch.items[0].as_ref().unwrap().ids.clone();
        assert_eq!((first.prompt_tokens > 100, first.prompt_tokens), (true, second.prompt_tokens));
        assert_eq!(ids(&first)[..first.prompt_tokens], ids(&second)[..first.prompt_tokens]);
        assert!(ids(&first).len() < first.prompt_tokens + 40, "{checkpoint}");
    }
}

#[test]
fn the_cache_is_bounded() {
    let cache = PromptCache::new(100_000);
    for number in 0..1000 {
        cache.insert(&format!("{number:0>1000}"), vec![number; 250].into());
    }

    assert!(cache.prompts.weight() <= 100_000 && cache.prompts.len() > 10);
}

#[test]
fn a_prompt_that_fails_is_not_cached() {
    let encoder = encoder("gemma2-v4").with_cache(1 << 20);
    let prompt = "How many apples has Jane? ".repeat(20);
    let input = Input::messages(vec![Message::new(Role::User, prompt), Message::new(Role::Assistant, "Eight.")]);

    assert!(encoder.encode_while(&input, &Options::default(), &|| false).items[0].is_err());
    assert!(encoder.encode(&input, &Options::default()).items[0].is_ok());
    assert_eq!(encoder.cache_hits_and_misses(), (0, 2));
}

#[test]
fn prompts_are_not_split_off_without_a_cache() {
    let encoder = encoder("gemma2-v4").with_cache(0);
    let text = format!("<start_of_turn>{}<start_of_turn>b", "a".repeat(200));
    let batch = encoder.encode(&Input::text(text), &Options::default());
    assert_eq!((batch.prompt_tokens, encoder.cache_hits_and_misses()), (0, (0, 0)));
}
