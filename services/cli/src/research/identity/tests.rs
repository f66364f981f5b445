//! Tests the stored texts against literals. Released versions have written these, so they must never be updated.

use std::num::NonZeroUsize;

use super::*;

const DEFAULT_LIMITS: LimitArgs = LimitArgs {
    max_length: None,
    truncate: None,
    messages: MessageOptions {
        system_message: None,
        reasoning: None,
        unread: None,
        policy_format: None,
        strict_special_tokens: None,
        guesses: None,
        rubric_lines: None,
    },
};

#[test]
fn fit_stores_limits_then_devices_then_rules() {
    let compute = ComputeArgs::default();

    assert_eq!(
        fit_reading(&DEFAULT_LIMITS, &compute, " rules"),
        "LimitArgs { max_length: None, truncate: None, strict_special_tokens: false }, \
         ComputeArgs { device: None, dtype: None } rules"
    );
}

#[cfg(feature = "train")]
#[test]
fn train_stores_limits_then_rules() {
    assert_eq!(
        train_reading(&DEFAULT_LIMITS, " rules"),
        "LimitArgs { max_length: None, truncate: None, strict_special_tokens: false } rules"
    );
}

#[test]
fn every_limit_has_its_stored_text() {
    let text = |side| {
        let max_length = NonZeroUsize::new(512);
        limits_text(&LimitArgs {
            max_length,
            truncate: Some(side),
            messages: MessageOptions { strict_special_tokens: Some(true), ..DEFAULT_LIMITS.messages },
        })
    };

    assert_eq!(
        [Truncate::None, Truncate::Left, Truncate::Right].map(text),
        [
            "LimitArgs { max_length: Some(512), truncate: Some(None), strict_special_tokens: true }",
            "LimitArgs { max_length: Some(512), truncate: Some(Left), strict_special_tokens: true }",
            "LimitArgs { max_length: Some(512), truncate: Some(Right), strict_special_tokens: true }",
        ]
    );
}

#[test]
fn every_device_and_dtype_has_its_stored_text() {
    let text = |device: &str, dtype| {
        compute_text(&ComputeArgs { device: device.parse().ok(), dtype: Some(dtype), ..ComputeArgs::default() })
    };

    assert_eq!(text("cpu", DtypeName::F32), "ComputeArgs { device: Some(Cpu), dtype: Some(F32) }");
    assert_eq!(text("cuda", DtypeName::Bf16), "ComputeArgs { device: Some(CudaFrom(0)), dtype: Some(Bf16) }");
    assert_eq!(text("cuda:3,1", DtypeName::F16), "ComputeArgs { device: Some(Cuda([3, 1])), dtype: Some(F16) }");
}

#[test]
fn only_plain_attention_changes_the_text_among_the_options_of_gpus() {
    let text =
        |settings| compute_text(&ComputeArgs { gpu: toml::from_str(settings).unwrap(), ..ComputeArgs::default() });

    let same_bits = "attention = 'fast'\nnccl_multiprocessors = 8\nmax_load_error = 0.1";
    assert_eq!(text(same_bits), "ComputeArgs { device: None, dtype: None }");
    assert_eq!(text("attention = 'plain'"), "ComputeArgs { device: None, dtype: None, attention: Plain }");
}

#[test]
fn options_for_messages_change_the_text_only_if_they_are_not_the_defaults() {
    let text = |system_message, reasoning| {
        messages_text(MessageOptions {
            system_message: Some(system_message),
            reasoning: Some(reasoning),
            unread: None,
            policy_format: None,
            strict_special_tokens: None,
            guesses: None,
            rubric_lines: None,
        })
    };
    assert_eq!(text(SystemMessage::Refuse, Reasoning::Keep), "");
    assert_eq!(text(SystemMessage::Join, Reasoning::Keep), ", system_message: Join");
    assert_eq!(text(SystemMessage::Drop, Reasoning::Drop), ", system_message: Drop, reasoning: Drop");
}
