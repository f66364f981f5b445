//! Fields of request bodies.
//!
//! A body declares the fields that it reads. Other fields that clients send are in one table for all dialects,
//! [`Unread::named`], which [`Others`] applies:
//!
//! - A field that cannot change a score is accepted.
//! - A field that could change a score is accepted only with its server's default value.
//! - A field that is not in the table is an error.

use std::borrow::Cow;
use std::fmt;

use prompt::{Input, Message, Role, Truncate};
use runtime::axum::http::StatusCode;
use schemars::JsonSchema;
use serde::de::{self, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::{Map, Value, json};

use super::exchange::{ConversationScore, ScoringRequest, ScoringResult};
use crate::problem::Problem;

/// The fields that a body does not declare. Add it to a body with `#[serde(flatten)]`.
#[derive(Debug, Default)]
pub(crate) struct Others;

/// The accepted values of a field that is not read.
#[derive(Debug, Clone, Copy)]
enum Unread {
    /// Any value, as the field cannot change a score.
    Anything,
    /// False or null.
    False,
    /// Zero or an empty value.
    Zero,
    /// One of these words, or an empty value.
    Word(&'static [&'static str]),
    /// An empty value: null, or an empty list, object or text.
    Nothing,
}

/// Side at which a conversation is truncated if it is too long.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Truncation {
    /// Rejects the conversation.
    #[default]
    None,
    /// Removes the oldest tokens.
    #[serde(alias = "Left")]
    Left,
    /// Removes the newest tokens.
    #[serde(alias = "Right")]
    Right,
}

/// Conversations, with the field of the body that holds them.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Inputs {
    pub(super) list: Vec<Input>,
    /// Name of the field.
    pub(super) field: &'static str,
    /// True if the field holds a list, so that errors name the number of the conversation.
    pub(super) is_list: bool,
}

/// The field `input` of servers that are compatible with OpenAI's: a text, its token ids, or a list of either.
#[derive(Debug)]
pub(super) enum TextInput {
    Id(u32),
    Text(String),
    List(Vec<Self>),
}

/// A text, or an object with a field `text`. Other fields of the object, such as an id or a title, are ignored.
#[derive(Debug, Clone, Deserialize)]
#[serde(untagged, expecting = "expected a text, or an object with a text")]
pub(crate) enum Document {
    Text(String),
    Object {
        text: String,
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
pub(super) struct List<T> {
    id: String,
    object: &'static str,
    created: u64,
    model: String,
    data: Vec<T>,
    usage: TokenUsage,
}

/// Numbers of tokens in the format of OpenAI's API.
#[derive(Debug, Serialize)]
pub(super) struct TokenUsage {
    prompt_tokens: u64,
    total_tokens: u64,
    completion_tokens: u64,
    prompt_tokens_details: Option<()>,
}

/// Maximum length of a field's name in a message.
const LONGEST_NAME: usize = 100;

/// Creates an error response of OpenAI's API.
pub(super) fn openai_error(problem: &Problem, status: StatusCode) -> Value {
    let kind = if status.is_client_error() { "BadRequestError" } else { "InternalServerError" };
    let param = Some(&problem.path).filter(|path| !path.is_empty());
    json!({ "error": { "message": problem.to_string(), "type": kind, "param": param, "code": status.as_u16() } })
}

/// Replaces NaN and infinite numbers by null, as JSON does not have them. Python's json writes missing values of a
/// table as NaN, while JavaScript and orjson write null.
pub(super) fn without_nan(body: &[u8]) -> Cow<'_, [u8]> {
    const NUMBERS: [&[u8]; 3] = [b"NaN", b"Infinity", b"-Infinity"];
    let (mut written, mut copied, mut at, mut in_text) = (Vec::new(), 0, 0, false);
    while let Some(byte) = body.get(at) {
        let rest = &body[at..];
        let number = match byte {
            b'N' | b'I' | b'-' if !in_text => NUMBERS.iter().find(|number| rest.starts_with(number)),
            _ => None,
        };
        if let Some(number) = number {
            written.extend_from_slice(&body[copied..at]);
            written.extend_from_slice(b"null");
            copied = at + number.len();
        }
        in_text ^= *byte == b'"';
        // an escaped quote does not end a text
        at += number.map_or(1 + usize::from(in_text && *byte == b'\\'), |number| number.len());
    }
    if copied == 0 {
        return Cow::Borrowed(body);
    }
    written.extend_from_slice(&body[copied..]);
    Cow::Owned(written)
}

/// Returns the texts of a ranking. Clients that work with several servers send them twice, as `texts` and as `documents`.
pub(super) fn ranked_texts(texts: Option<Documents>, documents: Option<Documents>) -> Result<Vec<String>, Problem> {
    match (texts.map(Vec::<String>::from), documents.map(Vec::<String>::from)) {
        (Some(texts), Some(documents)) if texts != documents => {
            Err(Problem::bad_request("documents", "differs from texts: give only one of the two fields"))
        }
        (texts, documents) => texts.or(documents).ok_or_else(|| Problem::bad_request("texts", "is missing")),
    }
}

// === impl Unread ===

impl Unread {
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
            "add_generation_prompt" | "continue_final_message" | "stream" => Self::False,
            "is_cross_encoder_request" | "return_pooled_hidden_states" | "return_prompt_token_ids" => Self::False,
            "return_token_logprobs" | "return_token_strs" | "truncate" => Self::False,
            "max_tokens_per_doc" | "max_tokens_per_query" => Self::Zero,
            "embed_dtype" => Self::Word(&["float32"]),
            "endianness" => Self::Word(&["native", "little"]),
            "chat_template" | "chat_template_kwargs" | "instruct" | "instruction" | "prompt_name" => Self::Nothing,
            "documents" | "tool_choice" | "tools" => Self::Nothing,
            "truncate_prompt_tokens" | "truncation_side" => Self::Nothing,
            "dimensions" | "normalize" => Self::Nothing,
            "max_chunks_per_doc" | "rank_fields" | "relevant_spans" => Self::Nothing,
            "audio_data" | "audios" | "image_data" | "images" | "media_io_kwargs" | "mm_processor_kwargs" => {
                Self::Nothing
            }
            "modalities" | "objects" | "video_data" | "videos" => Self::Nothing,
            "embed_override_token_id" | "embed_overrides" | "input_embeds" | "item_embed_overrides" => Self::Nothing,
            "lora_id" | "lora_path" | "query_embed_overrides" | "score_extraction_token" => Self::Nothing,
            _ => return None,
        })
    }

    /// Returns the reason to reject a value, if there is one.
    fn refuses(self, value: &Value) -> Option<&'static str> {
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
            Self::Nothing => is_empty,
        };
        (!is_default).then_some("not supported here, and it would change the score")
    }
}

// === impl Others ===

impl Others {
    /// Checks a field that is not read against the table. The error is a message that names the field.
    pub(crate) fn check(name: &str, value: &Value) -> Result<(), String> {
        let Some(unread) = Unread::named(name) else {
            let name: String = name.chars().take(LONGEST_NAME).collect();
            return Err(format!("unknown field `{name}`"));
        };
        unread.refuses(value).map_or(Ok(()), |problem| Err(format!("{name}: {problem}")))
    }

    /// Returns true if the table has a field.
    pub(crate) fn knows(name: &str) -> bool {
        Unread::named(name).is_some()
    }
}

impl<'de> Deserialize<'de> for Others {
    fn deserialize<D: Deserializer<'de>>(source: D) -> Result<Self, D::Error> {
        for (name, value) in Map::<String, Value>::deserialize(source)? {
            Self::check(&name, &value).map_err(de::Error::custom)?;
        }
        Ok(Self)
    }
}

// === impl Truncate ===

impl From<Truncation> for Truncate {
    fn from(truncation: Truncation) -> Self {
        match truncation {
            Truncation::None => Self::None,
            Truncation::Left => Self::Left,
            Truncation::Right => Self::Right,
        }
    }
}

// === impl Inputs ===

impl Inputs {
    /// Creates a conversation from a rendered text.
    pub(super) fn text(field: &'static str, text: String) -> Self {
        Self { list: vec![Input::Text(text)], field, is_list: false }
    }

    /// Creates conversations from rendered texts.
    pub(super) fn texts(field: &'static str, texts: Strings) -> Self {
        match texts {
            Strings::One(text) => Self::text(field, text),
            Strings::Many(texts) => Self { list: texts.into_iter().map(Input::Text).collect(), field, is_list: true },
        }
    }

    /// Creates conversations from the texts or token ids of a field such as `input`.
    pub(super) fn given(field: &'static str, given: TextInput) -> Result<Self, Problem> {
        let one = |given: TextInput| match given {
            TextInput::Text(text) => Some(Input::Text(text)),
            TextInput::Id(_) => None,
            TextInput::List(ids) => {
                let id = |it: TextInput| if let TextInput::Id(id) = it { Some(id) } else { None };
                Some(Input::TokenIds(ids.into_iter().map(id).collect::<Option<_>>()?))
            }
        };
        let is_list = matches!(&given, TextInput::List(list) if !matches!(list.first(), Some(TextInput::Id(_))));
        let list = match given {
            TextInput::List(list) if is_list => list.into_iter().map(one).collect::<Option<Vec<_>>>(),
            given => one(given).map(|input| vec![input]),
        };
        let list = list.filter(|list| !list.is_empty());
        let expected = "expected a text, a list of token ids, or a list of either";
        Ok(Self { list: list.ok_or_else(|| Problem::bad_request(field, expected))?, field, is_list })
    }

    /// Creates a conversation from a list of messages.
    pub(super) fn messages(field: &'static str, messages: Value) -> Result<Self, Problem> {
        let turns = Message::list_from_json(field, messages).map_err(|error| Problem::from(&error))?;
        Ok(Self { list: vec![Input::Messages(turns)], field, is_list: false })
    }

    /// Creates conversations from a question and its answers: a user message, followed by an assistant message for each
    /// answer.
    pub(super) fn answers(field: &'static str, question: String, responses: Vec<String>) -> Self {
        let prompt = vec![Message::new(Role::User, question)];
        let list = if responses.is_empty() { Vec::new() } else { vec![Input::Group { prompt, responses }] };
        Self { list, field, is_list: true }
    }

    /// Rejects an empty list.
    pub(super) fn some(self) -> Result<Self, Problem> {
        if self.list.is_empty() { Err(Problem::bad_request(self.field, "the list is empty")) } else { Ok(self) }
    }
}

// === impl ScoringRequest ===

impl ScoringRequest {
    /// Applies vLLM's fields for truncation: the maximum number of tokens, or -1 for the model's limit, and the side.
    /// The side is required, as vLLM's default removes the response, and all scores would be equal.
    pub(super) fn cut(self, tokens: Option<i64>, side: Option<Truncation>) -> Result<Self, Problem> {
        let at = "truncate_prompt_tokens";
        let max_length = match tokens {
            None => return Ok(self),
            Some(-1) => None,
            Some(most) => Some(usize::try_from(most).map_err(|_| Problem::bad_request(at, "expected -1 or more"))?),
        };
        let truncate = side.unwrap_or_default().into();
        let options = prompt::Options { max_length, truncate, ..self.options };
        Ok(Self { options, lacks_side: side.is_none().then_some((at, "truncation_side")), ..self })
    }
}

// === impl String ===

impl From<Document> for String {
    fn from(document: Document) -> Self {
        match document {
            Document::Text(text) | Document::Object { text, image: () } => text,
        }
    }
}

// === impl Vec ===

impl From<Documents> for Vec<String> {
    fn from(documents: Documents) -> Self {
        match documents {
            Documents::One(document) => vec![document.into()],
            Documents::Many(documents) => documents.into_iter().map(Into::into).collect(),
        }
    }
}

// === impl TextInput ===

impl<'de> Deserialize<'de> for TextInput {
    fn deserialize<D: Deserializer<'de>>(source: D) -> Result<Self, D::Error> {
        source.deserialize_any(TextsVisitor)
    }
}

struct TextsVisitor;

impl<'de> Visitor<'de> for TextsVisitor {
    type Value = TextInput;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a text, a list of token ids, or a list of either")
    }

    fn visit_u64<E: de::Error>(self, id: u64) -> Result<TextInput, E> {
        u32::try_from(id).map(TextInput::Id).map_err(|_| E::custom(format_args!("{id} is not a token id")))
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<TextInput, E> {
        Ok(TextInput::Text(text.to_owned()))
    }

    fn visit_string<E: de::Error>(self, text: String) -> Result<TextInput, E> {
        Ok(TextInput::Text(text))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<TextInput, A::Error> {
        let mut all = Vec::new();
        while let Some(next) = list.next_element()? {
            all.push(next);
        }
        Ok(TextInput::List(all))
    }
}

// === impl List ===

impl<T> List<T> {
    /// Creates the response. Its id starts with `kind`.
    pub(super) fn new(kind: &str, scores: ScoringResult, entry: impl Fn(usize, ConversationScore) -> T) -> Self {
        let usage = TokenUsage::of(&scores);
        let ScoringResult { id, model, created, each, .. } = scores;
        let data = each.into_iter().enumerate().map(|(index, scored)| entry(index, scored)).collect();
        Self { id: format!("{kind}-{id}"), object: "list", created, model, data, usage }
    }
}

// === impl TokenUsage ===

impl TokenUsage {
    pub(super) fn of(scores: &ScoringResult) -> Self {
        let tokens = scores.each.iter().map(|scored| u64::from(scored.tokens)).sum();
        Self { prompt_tokens: tokens, total_tokens: tokens, completion_tokens: 0, prompt_tokens_details: None }
    }
}

#[cfg(test)]
mod tests;
