//! ms-swift trains with chat templates of its own, but saves that of the base model. Its args.json names the template.

use std::path::{Path, PathBuf};

use checkpoint::file_names::SWIFT_ARGS;
use conversation::{Input, Message, Role};
use prompt::{Encoder, Options};
use serde_json::Value;

use crate::error::{Error, Result};

/// The texts that ms-swift 4.6 renders for the question `Q` and the answer `A`.
const SAMPLES: [(&str, &str); 5] = [
    ("gemma", GEMMA),
    ("gemma3_text", GEMMA),
    ("llama3", LLAMA3),
    ("qwen3", "<|im_start|>user\nQ<|im_end|>\n<|im_start|>assistant\n<think>\n\n</think>\n\nA<|im_end|>\n"),
    ("qwen3_nothinking", "<|im_start|>user\nQ<|im_end|>\n<|im_start|>assistant\nA<|im_end|>\n"),
];
const GEMMA: &str = "<bos><start_of_turn>user\nQ<end_of_turn>\n<start_of_turn>model\nA<end_of_turn>";
const LLAMA3: &str = "<|begin_of_text|><|start_header_id|>user<|end_header_id|>\n\nQ<|eot_id|>\
                      <|start_header_id|>assistant<|end_header_id|>\n\nA<|eot_id|>";

const GUIDE: &str = "docs/guide/checkpoints.md#ms-swift";

/// The args.json of a model that ms-swift has trained.
pub(crate) struct SwiftArguments {
    file: PathBuf,
    fields: Value,
}

// === impl SwiftArguments ===

impl SwiftArguments {
    /// Returns None unless ms-swift has saved this folder.
    pub(crate) fn read(folder: &Path) -> Option<Self> {
        let file = folder.join(SWIFT_ARGS);
        // other programs write files of this name too
        let text = std::fs::read_to_string(&file).ok().filter(|text| text.contains("\"swift_version\""))?;
        Some(Self { file, fields: text.parse().unwrap_or_default() })
    }

    /// Refuses a chat template that is known to give other tokens than those of the head's training.
    pub(crate) fn check_template(&self, encoder: &Encoder) -> Result<()> {
        let served = render_sample(encoder);
        // Without a template, only texts are scored. The arguments of a language model say nothing about a later head.
        if served.is_empty() || self.fields["task_type"] == "causal_lm" {
            return Ok(());
        }
        // The samples have no system prompt, so they cannot judge a template that adds that of the training.
        if self.system().is_some_and(|system| served.contains(system)) {
            return Ok(());
        }

        let Some(difference) = self.find_difference(encoder, &served) else { return Ok(()) };
        let problem = format!(
            "ms-swift has trained the model with {difference}: pass a --chat-template that gives the texts of the \
             training ({GUIDE} has some)"
        );
        Err(Error::in_file(&self.file, problem))
    }

    /// Warns if the model may have been trained with other texts than the encoder renders.
    pub(crate) fn warn_of_template(&self, encoder: &Encoder) {
        if let Some(doubt) = self.find_doubt(encoder) {
            tracing::warn!(
                "{}: ms-swift has trained the model with {doubt}: check that the chat template gives the texts of the \
                 training, or pass --chat-template ({GUIDE})",
                self.file.display()
            );
        }
    }

    fn find_doubt(&self, encoder: &Encoder) -> Option<String> {
        let served = render_sample(encoder);
        if self.system().is_some_and(|system| !served.contains(system)) {
            return Some("a system prompt that the chat template does not add".to_owned());
        }
        if self.fields["use_chat_template"] == false {
            return Some("plain texts in place of a chat template".to_owned());
        }
        if self.fields["template_backend"] != "jinja" && self.trained_sample().is_none() {
            return Some(format!("its template {}, which may differ from the chat template", self.fields["template"]));
        }
        self.find_difference(encoder, &served)
    }

    /// Describes the difference between the served sample and that of the training, if the latter is known.
    fn find_difference(&self, encoder: &Encoder, served: &str) -> Option<String> {
        let trained = self.trained_sample()?;
        // texts can differ in a token that the encoder adds, such as BOS
        let ids = |text: &str| {
            let item = encoder.encode(&Input::text(text.to_owned()), &Options::default()).items.pop();
            item.and_then(|item| Some(item.ok()?.ids))
        };
        let name = &self.fields["template"];
        (ids(trained) != ids(served))
            .then(|| format!("its template {name}, which renders {trained:?} and not {served:?}"))
    }

    fn trained_sample(&self) -> Option<&'static str> {
        let fields = &self.fields;
        let has_known_settings = fields["swift_version"].as_str().is_some_and(|version| version.starts_with("4."))
            && fields["template_backend"] != "jinja"
            && fields["use_chat_template"] != false
            && fields["add_non_thinking_prefix"] != false;
        SAMPLES.into_iter().find(|(name, _)| has_known_settings && fields["template"] == *name).map(|(_, text)| text)
    }

    fn system(&self) -> Option<&str> {
        self.fields["system"].as_str().filter(|system| !system.is_empty())
    }
}

/// Returns the encoder's text for the conversation of the [`SAMPLES`]; empty if it has none.
fn render_sample(encoder: &Encoder) -> String {
    let sample = Input::messages(vec![Message::new(Role::User, "Q"), Message::new(Role::Assistant, "A")]);
    encoder.render(&sample, &Options::default()).into_iter().flatten().collect()
}
