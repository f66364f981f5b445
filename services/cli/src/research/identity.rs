//! The text that `assay fit` and `assay train` store for the flags that decide how conversations are read.
//!
//! A later run compares its own text with the stored one: `fit` to reuse features, and `train` to resume. So the text
//! is a file format, and must not change by a byte. It looks like Rust's `Debug` output because it began as that.

use std::fmt::Display;

use conversation::{MessageOptions, Reasoning, SystemMessage, Truncate, UnreadAction};
use model::AttentionKernel;

use crate::args::{ComputeArgs, LimitArgs};
use crate::settings::{Devices, DtypeName};

/// Returns the `reading` of a run of `assay fit`. `rules` are those of [`assembly::OpenModel::rules`].
pub(super) fn fit_reading(limits: &LimitArgs, compute: &ComputeArgs, rules: &str) -> String {
    format!("{}, {}{rules}", limits_text(limits), compute_text(compute))
}

/// Returns the `reading` of a run of `assay train`. `rules` are those of [`assembly::OpenModel::rules`].
#[cfg(feature = "train")]
pub(super) fn train_reading(limits: &LimitArgs, rules: &str) -> String {
    format!("{}{rules}", limits_text(limits))
}

/// Describes the difference between two readings of the same command, as flags.
pub(super) fn describe_change(stored: &str, current: &str) -> String {
    let [stored, current] = [stored, current].map(|reading| {
        let groups = reading.split("Args { ").skip(1).filter_map(|group| group.split(" }").next());
        let mut flags = Vec::new();
        for (name, value) in groups.flat_map(|group| group.split(", ")).filter_map(|field| field.split_once(": ")) {
            let flag = format!("--{}", name.replace('_', "-"));
            match value {
                "None" | "false" => {}
                "true" => flags.push(flag),
                _ if name == "policy_format" => flags.extend([flag, value.to_owned()]),
                _ => flags.extend([flag, value.trim_start_matches("Some(").trim_end_matches(')').to_lowercase()]),
            }
        }
        if flags.is_empty() { "the defaults".to_owned() } else { flags.join(" ") }
    });

    if stored == current {
        return "other token rules, as set by --bos, --reward-head or --chat-template".to_owned();
    }
    format!("{stored}, now {current}")
}

fn limits_text(limits: &LimitArgs) -> String {
    // without `..`, so that a new flag cannot be forgotten here
    let LimitArgs { max_length, truncate, messages } = *limits;
    let strict_special_tokens = messages.is_strict();
    let max_length = option_text(max_length);
    let truncate = option_text(truncate.map(truncate_text));
    let messages = messages_text(messages);

    format!(
        "LimitArgs {{ max_length: {max_length}, truncate: {truncate}, strict_special_tokens: \
         {strict_special_tokens}{messages} }}"
    )
}

/// Returns the fields that differ from their defaults, so that runs without them keep their text.
fn messages_text(options: MessageOptions) -> String {
    let system_message = match options.system_message.unwrap_or_default() {
        SystemMessage::Refuse => "",
        SystemMessage::Join => ", system_message: Join",
        SystemMessage::Drop => ", system_message: Drop",
        SystemMessage::Omit => ", system_message: Omit",
    };
    let reasoning = match options.reasoning.unwrap_or_default() {
        Reasoning::Keep => "",
        Reasoning::Drop => ", reasoning: Drop",
    };
    let unread = match options.unread.unwrap_or_default() {
        UnreadAction::Warn => "",
        UnreadAction::Refuse => ", unread: Refuse",
    };
    let guesses = match options.guesses.unwrap_or_default() {
        UnreadAction::Warn => "",
        UnreadAction::Refuse => ", guesses: Refuse",
    };
    let policy_format = match options.policy_format {
        Some(format) if format.is_declared() => format!(", policy_format: {format}"),
        _ => String::new(),
    };
    format!("{system_message}{reasoning}{unread}{guesses}{policy_format}")
}

fn compute_text(compute: &ComputeArgs) -> String {
    let ComputeArgs { device, dtype, gpu, prefix_cache: _, weights_memory: _ } = compute;
    let device = option_text(device.as_ref().map(devices_text));
    let dtype = option_text(dtype.map(dtype_text));
    // the prefix cache and the other options of GPUs change no bits
    let attention = match gpu.options().attention {
        AttentionKernel::Fast => "",
        AttentionKernel::Plain => ", attention: Plain",
    };
    let bits = if gpu.options().allow_varying_bits { ", bits: Varying" } else { "" };

    format!("ComputeArgs {{ device: {device}, dtype: {dtype}{attention}{bits} }}")
}

fn option_text(value: Option<impl Display>) -> String {
    match value {
        Some(value) => format!("Some({value})"),
        None => "None".to_owned(),
    }
}

fn truncate_text(side: Truncate) -> &'static str {
    match side {
        Truncate::None => "None",
        Truncate::Left => "Left",
        Truncate::Right => "Right",
    }
}

fn devices_text(devices: &Devices) -> String {
    match devices {
        Devices::Cpu => "Cpu".to_owned(),
        Devices::CudaFrom(first) => format!("CudaFrom({first})"),
        Devices::Cuda(ordinals) => {
            let ordinals: Vec<String> = ordinals.iter().map(usize::to_string).collect();
            format!("Cuda([{}])", ordinals.join(", "))
        }
    }
}

fn dtype_text(dtype: DtypeName) -> &'static str {
    match dtype {
        DtypeName::F32 => "F32",
        DtypeName::Bf16 => "Bf16",
        DtypeName::F16 => "F16",
        DtypeName::Int16 => "Int16",
        DtypeName::Int16Full => "Int16Full",
        DtypeName::Int8 => "Int8",
    }
}

#[cfg(test)]
mod tests;
