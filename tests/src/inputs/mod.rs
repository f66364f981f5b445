//! Tests how rows and requests become the tokens that a model reads.

mod episodes;
mod long_rows;
mod markers;
mod named_policy;
mod policy_text;
mod rollouts;
mod rows;
mod template_fit;
mod trainers;
