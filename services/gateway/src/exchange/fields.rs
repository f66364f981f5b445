//! The fields that the bodies of several dialects have in common.
//!
//! A body declares the fields that it reads. Other fields that clients send are in one table for all dialects,
//! [`AcceptedValues::named`], which [`OtherFields`] applies:
//!
//! - A field that cannot change a score is accepted.
//! - A field that could change a score is accepted only with its server's default value.
//! - A field that is not in the table is an error.

use conversation::{ItemError, TextKind, Unread, find_rubric};
use serde::{Deserialize, Deserializer, Serialize, de};
use serde_json::{Map, Value};

use super::scores::{ConversationScore, ScoringResult};
use crate::problem::Problem;

/// The fields that a body does not declare. Add it to a body with `#[serde(flatten)]`, and pass it to
/// `ScoreParams::new`.
#[derive(Debug, Default)]
pub(crate) struct OtherFields {
    /// The rubric in `metadata`, which every dialect accepts.
    pub(super) rubric: Option<Result<String, ItemError>>,
}

/// The accepted values of a field that is not read.
#[derive(Debug, Clone, Copy)]
enum AcceptedValues {
    /// Any value, as the field cannot change a score.
    Anything,
    /// False or null.
    False,
    /// Zero or an empty value.
    Zero,
    /// One of these words, or an empty value.
    Word(&'static [&'static str]),
    /// An empty value: null, or an empty list, object or text.
    Empty,
}

/// A text, or an object with a field `text`. Other fields of the object, such as an id, are ignored.
#[derive(Debug, Clone, Deserialize)]
#[serde(untagged, expecting = "expected a text, or an object with a text")]
pub(crate) enum Document {
    Text(String),
    Object {
        text: String,
        /// Named as unread: the servers of these dialects read only the text.
        #[serde(default)]
        title: Value,
        /// Only null is accepted, as some models would read an image.
        #[serde(default)]
        image: (),
    },
}

/// A document, or a list of documents.
#[derive(Debug, Clone, Deserialize)]
#[serde(untagged, expecting = "expected a text, or an object with a text, or a list of these")]
pub(crate) enum Documents {
    One(Document),
    Many(Vec<Document>),
}

/// A text, or a list of texts.
#[derive(Debug, Clone, Deserialize)]
#[serde(untagged, expecting = "expected a string, or a list of strings")]
pub(crate) enum Strings {
    One(String),
    Many(Vec<String>),
}

/// The list of OpenAI's API, which many servers use as their response.
#[derive(Debug, Serialize)]
pub(crate) struct OpenAiList<T> {
    id: String,
    object: &'static str,
    created: u64,
    model: String,
    data: Vec<T>,
    usage: TokenUsage,
}

/// Numbers of tokens in the format of OpenAI's API.
#[derive(Debug, Serialize)]
pub(crate) struct TokenUsage {
    prompt_tokens: u64,
    total_tokens: u64,
    completion_tokens: u64,
    prompt_tokens_details: Option<()>,
}

/// Maximum number of characters of an unknown field's name that an error repeats.
const MAX_QUOTED_NAME_CHARS: usize = 100;

/// Returns the texts of a ranking. Clients that work with several servers send them twice, as `texts` and as
/// `documents`.
pub(crate) fn texts_to_rank(texts: Option<Documents>, documents: Option<Documents>) -> Result<Vec<String>, Problem> {
    match (texts.map(Vec::<String>::from), documents.map(Vec::<String>::from)) {
        (Some(texts), Some(documents)) if texts != documents => {
            Err(Problem::bad_request("documents", "differs from texts: give only one of the two fields"))
        }
        (texts, documents) => texts.or(documents).ok_or_else(|| Problem::bad_request("texts", "is missing")),
    }
}

impl Document {
    /// Returns the parts beside the text.
    pub(crate) fn unread(&self) -> Unread {
        match self {
            Self::Object { text, title: Value::String(title), .. } if !text.contains(title) => {
                TextKind::OtherFields.into()
            }
            _ => Unread::default(),
        }
    }
}

impl Documents {
    /// Returns the parts beside the texts.
    pub(crate) fn unread(&self) -> Unread {
        match self {
            Self::One(document) => document.unread(),
            Self::Many(documents) => documents.iter().map(Document::unread).collect(),
        }
    }
}

// === impl AcceptedValues ===

impl AcceptedValues {
    /// Returns the accepted values of a field that clients send and no body reads.
    fn named(field: &str) -> Option<Self> {
        Some(match field {
            // a text always has exactly one BOS
            "add_special_tokens" => Self::Anything,
            // identity and priority of the request
            "cache_salt" | "id" | "metadata" | "priority" | "request_id" | "rid" | "routing_key" | "user" => {
                Self::Anything
            }
            "background" | "log_metrics" | "padding" | "service_tier" | "store" | "timeout" => Self::Anything,
            "sequence_end" | "sequence_id" | "sequence_start" => Self::Anything,
            // columns of the data set
            "label" | "labels" | "prompts" => Self::Anything,
            // the form of a ranking; text-embeddings-inference ignores those of other servers
            "is_truncated" | "return_documents" | "return_text" | "top_n" => Self::Anything,
            // options for generating text
            "best_of" | "frequency_penalty" | "length_penalty" | "logit_bias" | "logprobs" | "min_p" => Self::Anything,
            "max_completion_tokens" | "max_tokens" | "n" | "num_beams" | "presence_penalty" => Self::Anything,
            "repetition_penalty" | "return_details" | "sampling_params" | "seed" | "stop" => Self::Anything,
            "temperature" | "top_k" | "top_logprobs" | "top_p" => Self::Anything,
            // options that are off by default
            "add_generation_prompt" | "continue_final_message" | "stream" => Self::False,
            "is_cross_encoder_request" | "return_pooled_hidden_states" | "return_prompt_token_ids" => Self::False,
            "return_token_logprobs" | "return_token_strs" | "truncate" => Self::False,
            "max_tokens_per_doc" | "max_tokens_per_query" => Self::Zero,
            // the encoding of the response
            "embed_dtype" => Self::Word(&["float32"]),
            "endianness" => Self::Word(&["native", "little"]),
            // other templates, inputs and outputs
            "chat_template" | "chat_template_kwargs" | "instruct" | "instruction" | "prompt_name" => Self::Empty,
            "documents" | "tool_choice" | "tools" => Self::Empty,
            "truncate_prompt_tokens" | "truncation_side" => Self::Empty,
            "dimensions" | "normalize" => Self::Empty,
            "max_chunks_per_doc" | "rank_fields" | "relevant_spans" => Self::Empty,
            "audio_data" | "audios" | "image_data" | "images" | "media_io_kwargs" | "mm_processor_kwargs" => {
                Self::Empty
            }
            "modalities" | "objects" | "video_data" | "videos" => Self::Empty,
            "embed_override_token_id" | "embed_overrides" | "input_embeds" | "item_embed_overrides" => Self::Empty,
            "lora_id" | "lora_path" | "query_embed_overrides" | "score_extraction_token" => Self::Empty,
            _ => return None,
        })
    }

    /// Returns the reason to reject a value, if there is one.
    fn rejection(self, value: &Value) -> Option<&'static str> {
        let is_empty = match value {
            Value::Null => true,
            Value::String(text) => text.is_empty(),
            Value::Array(list) => list.is_empty(),
            Value::Object(fields) => fields.is_empty(),
            _ => false,
        };

        let is_default = match self {
            Self::Anything => true,
            Self::False if is_empty || *value == Value::Bool(false) => true,
            Self::False => return Some("only false is supported"),
            Self::Zero => is_empty || value.as_f64() == Some(0.0),
            Self::Word(words) => is_empty || value.as_str().is_some_and(|word| words.contains(&word)),
            Self::Empty => is_empty,
        };

        (!is_default).then_some("not supported here, and it would change the score")
    }
}

// === impl Others ===

impl OtherFields {
    /// Checks a field that is not read against the table. The error is a message that names the field.
    pub(crate) fn check(name: &str, value: &Value) -> Result<(), String> {
        let Some(accepted) = AcceptedValues::named(name) else {
            let name: String = name.chars().take(MAX_QUOTED_NAME_CHARS).collect();
            return Err(format!("unknown field `{name}`"));
        };

        accepted.rejection(value).map_or(Ok(()), |reason| Err(format!("{name}: {reason}")))
    }

    /// Returns true if the table has a field.
    pub(crate) fn is_known(name: &str) -> bool {
        AcceptedValues::named(name).is_some()
    }
}

impl<'de> Deserialize<'de> for OtherFields {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let fields = Map::<String, Value>::deserialize(deserializer)?;
        for (name, value) in &fields {
            Self::check(name, value).map_err(de::Error::custom)?;
        }
        Ok(Self { rubric: fields.get("metadata").and_then(|metadata| find_rubric(&metadata.to_string()).transpose()) })
    }
}

// === conversions ===

impl From<Document> for String {
    fn from(document: Document) -> Self {
        match document {
            Document::Text(text) | Document::Object { text, image: (), .. } => text,
        }
    }
}

impl From<Documents> for Vec<String> {
    fn from(documents: Documents) -> Self {
        match documents {
            Documents::One(document) => vec![document.into()],
            Documents::Many(documents) => documents.into_iter().map(Into::into).collect(),
        }
    }
}

// === impl List ===

impl<T> OpenAiList<T> {
    /// Creates the response, with an `entry` for each score and its index. Its id starts with `id_prefix`.
    pub(crate) fn new(id_prefix: &str, scores: ScoringResult, entry: impl Fn(usize, ConversationScore) -> T) -> Self {
        let usage = TokenUsage::new(&scores);
        let ScoringResult { id, model, created, conversations, .. } = scores;
        let data = conversations.into_iter().enumerate().map(|(index, score)| entry(index, score)).collect();
        Self { id: format!("{id_prefix}-{id}"), object: "list", created, model, data, usage }
    }
}

// === impl TokenUsage ===

impl TokenUsage {
    pub(crate) fn new(scores: &ScoringResult) -> Self {
        let tokens = scores.conversations.iter().map(|score| u64::from(score.tokens)).sum();
        Self { prompt_tokens: tokens, total_tokens: tokens, completion_tokens: 0, prompt_tokens_details: None }
    }
}
