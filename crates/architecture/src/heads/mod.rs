//! The reward heads that trainers save. Each one has a file with its description, a line in [`ALL`], and a row in
//! docs/models.md.

mod armorm;
mod grm;
mod internlm2;
mod language_head;
mod last_token;
mod linear;
mod llama_factory;
mod openrlhf;
mod process;
mod trl;
mod two_layers;
mod value_head;

pub(crate) use self::armorm::read_gate;
pub use self::linear::HEAD as LINEAR;
use crate::head::Head;

/// All heads. If the files show signs of several, the first one is taken.
pub const ALL: [&Head; 12] = [
    &process::HEAD,
    &armorm::HEAD,
    &internlm2::HEAD,
    &two_layers::HEAD,
    &trl::HEAD,
    &linear::HEAD,
    &openrlhf::HEAD,
    &llama_factory::HEAD,
    &grm::HEAD,
    &value_head::HEAD,
    &last_token::HEAD,
    &language_head::HEAD,
];

/// Returns the head with this value of `reward_head`.
pub fn by_id(id: &str) -> Option<&'static Head> {
    ALL.into_iter().find(|head| head.id == id)
}

/// Returns all values of `reward_head`, for messages.
pub fn ids() -> String {
    ALL.map(|head| head.id).join(", ")
}
