//! Reads the settings of a language model whose output is labels, and refuses other kinds of models.

use protocol::VOCAB_PARTS;

use super::{Config, read_soft_cap};
use crate::error::Result;
use crate::fields::{self, ConfigFields};
use crate::output::NO_JUDGE_ADVICE;

/// Suffix of the classes of language models.
const TEXT_CLASS: &str = "ForCausalLM";
/// Suffix of the classes of language models that also read images.
const MULTIMODAL_CLASS: &str = "ForConditionalGeneration";

impl Config {
    /// Takes the settings of the language head. `class` has saved the model.
    pub(super) fn read_language_head(&mut self, class: Option<&str>, fields: &mut ConfigFields) -> Result<()> {
        // With tied embeddings any model has the matrix of a language head, although it was not trained with it.
        if let Some(class) = class.filter(|class| !class.ends_with(TEXT_CLASS) && !class.ends_with(MULTIMODAL_CLASS)) {
            return Err(fields.error(format!("architectures is [\"{class}\"]{NO_JUDGE_ADVICE}")));
        }
        if let Some(head) = self.head {
            return Err(fields.error(format!("the model has the reward head {}{NO_JUDGE_ADVICE}", head.id)));
        }
        if self.vocab < VOCAB_PARTS {
            return Err(fields.error(format!("vocab_size is {}, but a judge needs {VOCAB_PARTS} or more", self.vocab)));
        }

        fields.ignore(fields::OUTPUT_FIELDS);
        self.logit_cap = read_soft_cap(self.backbone.blueprint()?.logit_cap, fields)?;
        match self.logit_cap {
            Some(cap) if !(cap as f32).is_normal() || cap < 0.0 => {
                Err(fields.error(format!("final_logit_softcapping is {cap}, expected a positive number or null")))
            }
            Some(cap) if class.is_some_and(|class| class.ends_with(MULTIMODAL_CLASS)) => Err(fields.error(format!(
                "final_logit_softcapping is {cap}, which transformers applies only in models without images: set it to \
                 null, or save the text model alone"
            ))),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests;
