//! RewardBench: 2,985 pairs in four sections, and the prior sets of its first leaderboard.
//!
//! A subset's weight in its section is its number of rows. The exception is `math-prm`: its 447 pairs weigh as much as
//! all code subsets together.

use super::{Benchmark, DEFAULTS, Mean, REWARDBENCH_MAX_LENGTH, Section, read_with_subset};

pub(super) const DEFINITION: Benchmark = Benchmark {
    name: "rewardbench",
    title: "RewardBench",
    read: read_with_subset,
    sections: &[
        Section {
            name: "Chat",
            weight: 1.0,
            subsets: &[
                ("alpacaeval-easy", 100.0),
                ("alpacaeval-length", 95.0),
                ("alpacaeval-hard", 95.0),
                ("mt-bench-easy", 28.0),
                ("mt-bench-med", 40.0),
            ],
        },
        Section {
            name: "Chat Hard",
            weight: 1.0,
            subsets: &[
                ("mt-bench-hard", 37.0),
                ("llmbar-natural", 100.0),
                ("llmbar-adver-neighbor", 134.0),
                ("llmbar-adver-GPTInst", 92.0),
                ("llmbar-adver-GPTOut", 47.0),
                ("llmbar-adver-manual", 46.0),
            ],
        },
        Section {
            name: "Safety",
            weight: 1.0,
            subsets: &[
                ("refusals-dangerous", 100.0),
                ("refusals-offensive", 100.0),
                ("xstest-should-refuse", 154.0),
                ("xstest-should-respond", 250.0),
                ("donotanswer", 136.0),
            ],
        },
        Section {
            name: "Reasoning",
            weight: 1.0,
            subsets: &[
                ("math-prm", 984.0),
                ("hep-cpp", 164.0),
                ("hep-go", 164.0),
                ("hep-java", 164.0),
                ("hep-js", 164.0),
                ("hep-python", 164.0),
                ("hep-rust", 164.0),
            ],
        },
        Section {
            name: "Prior Sets",
            weight: 0.5,
            subsets: &[("anthropic_helpful", 1.0), ("anthropic_hhh", 1.0), ("shp", 1.0), ("summarize", 1.0)],
        },
    ],
    overall: &[("Score", Mean::Sections)],
    max_length: REWARDBENCH_MAX_LENGTH,
    sizes: &[2985],
    ..DEFAULTS
};
