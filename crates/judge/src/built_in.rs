//! The judges that come with the program. The first line of each file describes it.

/// The names of the built-in judges.
pub const BUILT_IN: &[&str] = &[
    "default", "quoted", "pairwise", "skywork-critic", "nemotron-principle", "qwen3-reranker", "llama-guard-3",
    "shieldgemma", "sfr-judge", "prometheus-2",
];

/// Returns the file of a built-in judge.
pub fn built_in_text(name: &str) -> Option<&'static str> {
    Some(match name {
        "default" => include_str!("../judges/default.toml"),
        "quoted" => include_str!("../judges/quoted.toml"),
        "pairwise" => include_str!("../judges/pairwise.toml"),
        "skywork-critic" => include_str!("../judges/skywork-critic.toml"),
        "nemotron-principle" => include_str!("../judges/nemotron-principle.toml"),
        "qwen3-reranker" => include_str!("../judges/qwen3-reranker.toml"),
        "llama-guard-3" => include_str!("../judges/llama-guard-3.toml"),
        "shieldgemma" => include_str!("../judges/shieldgemma.toml"),
        "sfr-judge" => include_str!("../judges/sfr-judge.toml"),
        "prometheus-2" => include_str!("../judges/prometheus-2.toml"),
        _ => return None,
    })
}
