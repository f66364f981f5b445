//! Tips for common mistakes in a command line. They replace those of clap, which goes by spelling alone.

use std::ffi::OsString;

use clap::Command;
use clap::error::{ContextKind, ContextValue, ErrorKind};

use crate::args::has_flag;

/// Flags of vLLM, the flag that a command needs for the tip to apply, and the tip. The first that fits is shown.
const VLLM_FLAGS: &[(&str, &str, &str)] = &[
    ("--host --port", "listen", "use --listen HOST:PORT"),
    ("--host --port --url --base-url", "endpoint", "use --endpoint http://HOST:PORT"),
    ("--max-model-len", "max-length", "use --max-length"),
    ("--max-model-len", "ranks", "pass --max-length to the gateway"),
    ("--tensor-parallel-size -tp --tp", "tensor-parallel", "use --tensor-parallel"),
    ("--pipeline-parallel-size -pp", "tensor-parallel", "use --tensor-parallel: there is no pipeline parallelism"),
    ("--data-parallel-size -dp --dp", "replicas", "use --replicas"),
    ("--data-parallel-size -dp --dp", "ranks", "start one shard for each replica"),
    ("--served-model-name", "name", "use --name"),
    ("--max-num-batched-tokens --max-num-seqs", "max-batch-tokens", "use --max-batch-tokens, which counts tokens"),
    (
        "--gpu-memory-utilization --kv-cache-memory-bytes",
        "prefix-cache",
        "use --prefix-cache with a size, such as 4GiB",
    ),
    ("--no-enable-prefix-caching", "prefix-cache", "use --prefix-cache 0"),
    ("--enable-prefix-caching --enable-chunked-prefill", "prefix-cache", "leave it out: this is the default"),
    ("--enable-lora --lora-modules", "adapters", "use --adapters NAME=DIR,..."),
    ("--enable-lora --lora-modules", "adapter", "use --adapter DIR"),
    ("--api-key", "keys", "use --keys with a file that `assay keys create --file` has written"),
    ("--ssl-keyfile --ssl-certfile --ssl-ca-certs", "config", "set [tls] in the file of --config"),
    ("--download-dir", "cache-dir", "use --cache-dir"),
    ("--hf-token", "hub-token", "use --hub-token"),
    ("--input-file -i", "input", "use --input"),
    ("--output-file -o", "output", "use --output"),
    ("--quantization", "dtype", "leave it out: --dtype has the number formats"),
    ("--task --runner --convert", "reward-head", "leave it out: the checkpoint, or --reward-head, sets the head"),
    ("--pooler-config --override-pooler-config", "reward-head", "leave it out: --reward-head selects the pooling"),
    ("--trust-remote-code", "model", "leave it out: no code of a model is run"),
    ("--enforce-eager", "device", "leave it out: no model is compiled"),
    ("--enable-sleep-mode", "listen", "leave it out: `assay models sleep` needs no flag"),
    ("--uvicorn-log-level --disable-log-stats --disable-log-requests", "listen", "use --log LEVEL"),
];

/// Adds a tip to the error of a command line, if there is one for it.
pub(super) fn add_tip(mut error: clap::Error, assay: &Command, words: &[OsString]) -> clap::Error {
    let words: Vec<&str> = words.iter().skip(1).filter_map(|word| word.to_str()).collect();
    let command = words.iter().fold(assay, |command, word| command.find_subcommand(word).unwrap_or(command));
    hide_key_in_url(&mut error);
    let Some(tip) = find_tip(&error, command, &words) else { return error };

    // the line of usage repeats clap's guess
    if error.remove(ContextKind::SuggestedArg).is_some() {
        error.remove(ContextKind::Usage);
    }
    error.remove(ContextKind::SuggestedValue);
    error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    error
}

/// Removes the user name and the password from an invalid endpoint, which clap would print.
fn hide_key_in_url(error: &mut clap::Error) {
    let is_endpoint = error.get(ContextKind::InvalidArg).is_some_and(|flag| flag.to_string().starts_with("--endpoint"));
    let value = error.get(ContextKind::InvalidValue).map(ToString::to_string).unwrap_or_default();
    if is_endpoint && let Some((_, host)) = value.rsplit_once('@') {
        error.insert(ContextKind::InvalidValue, ContextValue::String(format!("...@{host}")));
    }
}

fn find_tip(error: &clap::Error, command: &Command, words: &[&str]) -> Option<String> {
    let argument = error.get(ContextKind::InvalidArg)?.to_string();
    let name = command.get_name();
    let has_endpoint_flag = words.iter().any(|word| word.starts_with("--endpoint"));

    let tip = match error.kind() {
        ErrorKind::UnknownArgument if !argument.starts_with('-') && has_flag(command, "input") => {
            return Some(format!("use --input {argument}"));
        }
        ErrorKind::UnknownArgument
            if argument == "--input" && ["eval", "calibrate", "decontaminate"].contains(&name) =>
        {
            "leave out the word --input: this command takes its files without a flag"
        }
        ErrorKind::UnknownArgument if argument == "--judge" && ["shard", "plan"].contains(&name) => {
            "pass --output-kind labels: replicas compute the labels of any judge, and gateways take --judge"
        }
        ErrorKind::UnknownArgument => vllm_tip(&argument, command, words)?,
        ErrorKind::InvalidValue if argument.starts_with("--dtype ") => {
            "bfloat16 is bf16, float16 and half are f16, and float32 is f32; for auto, leave the flag out"
        }
        ErrorKind::MissingRequiredArgument if argument.contains("--model <") && ["score", "eval"].contains(&name) => {
            "or pass --endpoint, or set ASSAY_URL, for a gateway that serves a model"
        }
        ErrorKind::ArgumentConflict
            if argument.starts_with("--model ")
                && error.get(ContextKind::PriorArg) == error.get(ContextKind::InvalidArg) =>
        {
            "an argument without a flag also names the model"
        }
        ErrorKind::ArgumentConflict | ErrorKind::ValueValidation
            if !has_endpoint_flag && error.to_string().contains("'--endpoint ") =>
        {
            "--endpoint has the value of ASSAY_URL"
        }
        _ => return None,
    };
    Some(tip.to_owned())
}

fn vllm_tip(unknown: &str, command: &Command, words: &[&str]) -> Option<&'static str> {
    // clap reports `-tp` as `-t`
    let word =
        if unknown.starts_with("--") { unknown } else { *words.iter().find(|word| word.starts_with(unknown))? };
    let flag = word.split('=').next()?.replace('_', "-");

    for (names, needed_flag, tip) in VLLM_FLAGS {
        if names.split(' ').any(|name| name == flag) && has_flag(command, needed_flag) {
            return Some(tip);
        }
    }
    None
}
