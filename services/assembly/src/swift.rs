//! ms-swift trains with chat templates of its own, but saves that of the base model. Its args.json names the template.

use std::path::{Path, PathBuf};

use checkpoint::file_names::SWIFT_ARGS;
use conversation::{EMPTY_REASONING, Input, Message, Role, strip_start_tokens};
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

/// The chat templates of the manual that write the texts of these templates.
const SHIPPED: [(&str, &str); 4] = [
    ("gemma", include_str!("../../../docs/templates/ms-swift/gemma.jinja")),
    ("gemma3_text", include_str!("../../../docs/templates/ms-swift/gemma3_text.jinja")),
    ("llama3", include_str!("../../../docs/templates/ms-swift/llama3.jinja")),
    ("qwen3_nothinking", include_str!("../../../docs/templates/llama-factory/qwen3_nothink.jinja")),
];

/// The messages of the [`SAMPLES`].
const ONE_ANSWER: &[&str] = &["Q", "A"];
/// The same with later turns, whose outer whitespace ms-swift keeps.
const DIALOGUE: &[&str] = &["Q", "A", "\nR\n", " B "];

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

    /// Returns the template of the training, if the saved one differs from it only in later turns or in whitespace.
    pub(crate) fn trained_template(&self, saved: &Encoder) -> Option<&'static str> {
        let (_, shipped) = SHIPPED.into_iter().find(|(name, _)| self.fields["template"] == *name)?;
        let differs = |sample| self.find_difference(saved, sample).is_some();
        (self.fields["task_type"] != "causal_lm" && !differs(ONE_ANSWER) && differs(DIALOGUE)).then_some(shipped)
    }

    /// Refuses a chat template that is known to give other tokens than those of the head's training.
    pub(crate) fn check_template(&self, encoder: &Encoder) -> Result<()> {
        let served = render_sample(encoder, ONE_ANSWER);
        // Without a template, only texts are scored. The arguments of a language model say nothing about a later head.
        if served.is_empty() || self.fields["task_type"] == "causal_lm" {
            return Ok(());
        }
        // The samples have no system prompt, so they cannot judge a template that adds that of the training.
        if self.system().is_some_and(|system| served.contains(system)) {
            return Ok(());
        }

        let Some(difference) = self.find_difference(encoder, ONE_ANSWER) else { return Ok(()) };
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
        let served = render_sample(encoder, ONE_ANSWER);
        if self.system().is_some_and(|system| !served.contains(system)) {
            return Some("a system prompt that the chat template does not add".to_owned());
        }
        if self.fields["use_chat_template"] == false {
            return Some("plain texts in place of a chat template".to_owned());
        }
        if self.fields["template_backend"] != "jinja" && self.trained_sample().is_none() {
            return Some(format!("its template {}, which may differ from the chat template", self.fields["template"]));
        }
        self.find_difference(encoder, ONE_ANSWER).or_else(|| self.find_difference(encoder, DIALOGUE))
    }

    /// Describes the difference between the served sample and that of the training, if the latter is known.
    fn find_difference(&self, encoder: &Encoder, sample: &[&str]) -> Option<String> {
        let first = self.trained_sample()?;
        let trained = if sample == DIALOGUE { &self.trained_dialogue(first) } else { first };
        let served = &render_sample(encoder, sample);
        // texts can differ in a token that the encoder adds, such as BOS
        let ids = |text: &str| {
            let item = encoder.encode(&Input::text(text.to_owned()), &Options::default()).items.pop();
            item.and_then(|item| Some(item.ok()?.ids))
        };
        let name = &self.fields["template"];
        (ids(trained) != ids(served))
            .then(|| format!("its template {name}, which renders {trained:?} and not {served:?}"))
    }

    /// Returns the text of the [`DIALOGUE`], from that of its first two messages.
    fn trained_dialogue(&self, first: &str) -> String {
        // `swift sft` trains every answer, and begins each with the empty reasoning
        let trains_all = self.fields["loss_scale"].as_str().is_some_and(|scale| !scale.contains("last_round"));
        let earlier = if trains_all { first } else { &first.replace(EMPTY_REASONING, "") };
        let later = strip_start_tokens(first).replace('Q', DIALOGUE[2]).replace('A', DIALOGUE[3]);
        [earlier, &later].join(if first == GEMMA { "\n" } else { "" })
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

/// Returns the encoder's text for these turns of the user and the assistant; empty if it has none.
fn render_sample(encoder: &Encoder, texts: &[&str]) -> String {
    let roles = [Role::User, Role::Assistant].into_iter().cycle();
    let sample = Input::messages(roles.zip(texts).map(|(role, text)| Message::new(role, *text)).collect());
    encoder.render(&sample, &Options::default()).into_iter().flatten().collect()
}
