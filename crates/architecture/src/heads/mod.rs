//! The reward heads that trainers save. Each one has a file with its description, a line in [`ALL`], and a row in
//! docs/reference/models.md.

mod armorm;
pub(crate) mod beaver;
mod gpm;
mod grm;
mod internlm2;
mod language_head;
mod last_token;
mod linear;
mod llama_factory;
mod openrlhf;
mod process;
mod qrm;
mod trl;
mod two_layers;
mod ultrarm;
mod urm;
mod value_head;

pub use self::internlm2::HEAD as INTERNLM2;
pub use self::linear::HEAD as LINEAR;
pub use self::trl::HEAD as TRL;
use crate::error::Result;
use crate::fields::ConfigFields;
use crate::head::{Gate, Head, HeadFormula};

/// All heads. If the files show signs of several, the first one is taken.
pub const ALL: [&Head; 17] = [
    &process::HEAD,
    &qrm::HEAD,
    &armorm::HEAD,
    &urm::HEAD,
    &gpm::HEAD,
    &internlm2::HEAD,
    &two_layers::HEAD,
    &trl::HEAD,
    &linear::HEAD,
    &openrlhf::HEAD,
    &llama_factory::HEAD,
    &grm::HEAD,
    &value_head::HEAD,
    &beaver::HEAD,
    &ultrarm::HEAD,
    &last_token::HEAD,
    &language_head::HEAD,
];

/// The outputs of a head that names them itself, instead of the labels of config.json.
pub(crate) struct OwnOutputs {
    /// Their names, the score first.
    pub(crate) names: Vec<String>,
    /// The gate, if the head reads the prompt.
    pub(crate) gate: Option<Gate>,
}

/// Reads the settings of a head that names its outputs. Returns None for other heads.
pub(crate) fn read_own_outputs(head: &Head, fields: &mut ConfigFields) -> Result<Option<OwnOutputs>> {
    let (gate, names) = match head.formula {
        HeadFormula::Gated(_) => armorm::read_gate(fields)?,
        HeadFormula::Quantiles { .. } => qrm::read_gate(fields)?,
        HeadFormula::Preference { .. } => gpm::read_gate(fields)?,
        HeadFormula::Attributes { .. } => {
            return Ok(Some(OwnOutputs { names: urm::OUTPUTS.map(str::to_owned).into(), gate: None }));
        }
        _ => return Ok(None),
    };
    Ok(Some(OwnOutputs { names, gate: Some(gate) }))
}

/// Returns the head with this value of `reward_head`.
pub fn by_id(id: &str) -> Option<&'static Head> {
    ALL.into_iter().find(|head| head.id == id)
}

/// Returns all values of `reward_head`, for messages.
pub fn ids() -> String {
    ALL.map(|head| head.id).join(", ")
}
