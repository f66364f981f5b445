//! Tests how rows and requests become the tokens that a model reads.

mod columns;
mod doubts;
mod episodes;
mod forged_turns;
mod last_step;
mod long_rows;
mod markers;
mod named_policy;
mod omitted_system;
mod policy_text;
mod quoted_markers;
mod rollouts;
mod rows;
mod switching;
mod template_fit;
mod trainer_advice;
mod trainer_text;
mod trainers;
mod turn_lists;
