//! APIs of other servers and of trainers, a file each, and the table of their paths.

pub(super) mod assay;
mod chat;
mod generative_scoring;
mod infer;
mod llama_factory;
mod lmdeploy;
mod nemo_gym;
mod openai;
mod openrlhf;
mod ranking;
mod rerank;
mod sglang;
mod slime;
mod tei;
mod typesafe;
pub(super) mod versions;
mod vllm;

use super::route::Route;

/// The API of one server or trainer.
pub(crate) struct Dialect {
    /// Prefix of its paths.
    pub(crate) name: &'static str,
    /// Routes that are served both with the prefix and without it.
    pub(super) bare: &'static [&'static [Route]],
    /// Routes that are served only with the prefix.
    pub(super) prefixed: &'static [&'static [Route]],
}

/// All dialects. If several have the same path, the first is the default, unless the settings prefer another one.
pub(crate) const DIALECTS: &[Dialect] = &[
    Dialect { name: "assay", bare: &[], prefixed: &[assay::ROUTES, versions::ROUTES] },
    Dialect { name: "openrlhf", bare: &[openrlhf::ROUTES], prefixed: &[] },
    Dialect {
        name: "vllm",
        bare: &[vllm::ROUTES, generative_scoring::ROUTES, rerank::ROUTES, openai::ROUTES, versions::SLEEP],
        prefixed: &[],
    },
    Dialect { name: "verl", bare: &[], prefixed: &[vllm::ROUTES, openai::ROUTES, versions::SLEEP] },
    Dialect { name: "sglang", bare: &[sglang::ROUTES], prefixed: &[&[vllm::EMBEDDINGS], openai::ROUTES] },
    Dialect { name: "lmdeploy", bare: &[lmdeploy::ROUTES], prefixed: &[openai::ROUTES] },
    Dialect { name: "reward-hub", bare: &[&[vllm::ROWS]], prefixed: &[openai::ROUTES] },
    Dialect { name: "polar", bare: &[], prefixed: &[sglang::ROUTES, &[vllm::ROWS], openai::ROUTES] },
    Dialect { name: "llamafactory", bare: &[llama_factory::ROUTES], prefixed: &[] },
    Dialect { name: "slime", bare: &[], prefixed: &[slime::ROUTES] },
    Dialect { name: "nim", bare: &[&[chat::NIM], ranking::ROUTES], prefixed: &[openai::ROUTES] },
    Dialect { name: "ms-swift", bare: &[&[chat::SWIFT]], prefixed: &[openai::ROUTES] },
    Dialect { name: "tei", bare: &[tei::ROUTES], prefixed: &[openai::ROUTES] },
    Dialect { name: "nemo-gym", bare: &[nemo_gym::ROUTES], prefixed: &[] },
    Dialect { name: "kserve", bare: &[infer::ROUTES], prefixed: &[] },
    Dialect { name: "typesafe", bare: &[typesafe::ROUTES], prefixed: &[&[typesafe::MODELS]] },
];
