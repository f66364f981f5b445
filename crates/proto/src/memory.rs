//! Estimates how much memory a request takes once it is decoded, from its encoded bytes. Small fields can grow a lot:
//! two bytes may become a string of 24 bytes, a chat message seven times as large, or a conversation with a result.

use prost::Message as _;
use prost::encoding::{WireType, decode_key, decode_varint};

use crate::json::{MAX_ITEM_JSON_BYTES, estimate_json_bytes};
use crate::v1::group::Prompt;
use crate::v1::item::Input;
use crate::v1::{Fallback, Group, Item, Message};

/// The memory that a type of message takes by itself, and by its fields.
struct MessageCost {
    /// Bytes of the message itself.
    size: usize,
    /// The fields that take more memory than their encoding, by their numbers.
    fields: &'static [(u32, FieldCost)],
}

/// The contents of a field.
enum FieldCost {
    /// A message.
    Nested(&'static MessageCost),
    /// An item, with its JSON.
    Item,
    /// A text that is parsed as JSON.
    Json,
    /// Another response, which is a conversation of its own.
    Response,
    /// Integers that take at least one byte encoded and four decoded.
    Ids,
    /// Tensor elements that take at least four bytes encoded and become strings.
    Raw,
}

/// Memory of a conversation until its result is sent: its entry in queues, and the result.
const CONVERSATION_BYTES: usize = 512;
/// Memory for each byte of a raw tensor. A string of four bytes takes 24 bytes by itself.
const RAW_EXPANSION: usize = 16;
/// Overhead of a heap allocation.
const ALLOCATION_OVERHEAD: usize = 24;

// requests of the public API
const CHAT_MESSAGE: MessageCost = MessageCost { size: size_of::<Message>() + 2 * ALLOCATION_OVERHEAD, fields: &[] };
const CHAT_MESSAGES: MessageCost = MessageCost { size: 0, fields: &[(1, FieldCost::Nested(&CHAT_MESSAGE))] };
const GROUP: MessageCost =
    MessageCost { size: 0, fields: &[(1, FieldCost::Nested(&CHAT_MESSAGES)), (3, FieldCost::Response)] };
const TOKEN_IDS: MessageCost = MessageCost { size: 0, fields: &[(1, FieldCost::Ids)] };
const GUESSES: MessageCost = MessageCost { size: size_of::<String>() + ALLOCATION_OVERHEAD, fields: &[] };
const FALLBACK: MessageCost = MessageCost {
    size: size_of::<Fallback>(),
    fields: &[(1, FieldCost::Nested(&CHAT_MESSAGES)), (2, FieldCost::Nested(&GROUP)), (3, FieldCost::Nested(&GUESSES))],
};
const ITEM: MessageCost = MessageCost {
    size: size_of::<Item>() + CONVERSATION_BYTES,
    fields: &[
        (1, FieldCost::Nested(&CHAT_MESSAGES)),
        (2, FieldCost::Nested(&GROUP)),
        (4, FieldCost::Nested(&TOKEN_IDS)),
        (13, FieldCost::Nested(&GUESSES)),
        (14, FieldCost::Nested(&FALLBACK)),
    ],
};
const ITEMS_REQUEST: MessageCost = MessageCost { size: 0, fields: &[(1, FieldCost::Item)] };
const STREAM_REQUEST: MessageCost = MessageCost { size: 0, fields: &[(2, FieldCost::Item)] };

// the JSON of an item, which has a limit of its own
const MESSAGE_JSON: MessageCost = MessageCost { size: 0, fields: &[(5, FieldCost::Json), (6, FieldCost::Json)] };
const MESSAGES_JSON: MessageCost = MessageCost { size: 0, fields: &[(1, FieldCost::Nested(&MESSAGE_JSON))] };
const GROUP_JSON: MessageCost = MessageCost { size: 0, fields: &[(1, FieldCost::Nested(&MESSAGES_JSON))] };
const FALLBACK_JSON: MessageCost =
    MessageCost { size: 0, fields: &[(1, FieldCost::Nested(&MESSAGES_JSON)), (2, FieldCost::Nested(&GROUP_JSON))] };
const ITEM_JSON: MessageCost = MessageCost {
    size: 0,
    fields: &[
        (1, FieldCost::Nested(&MESSAGES_JSON)),
        (2, FieldCost::Nested(&GROUP_JSON)),
        (6, FieldCost::Json),
        (7, FieldCost::Json),
        (8, FieldCost::Json),
        (14, FieldCost::Nested(&FALLBACK_JSON)),
    ],
};

// requests of the protocols of other servers
const TENSOR_CONTENTS: MessageCost = MessageCost {
    size: 0,
    // integers are held twice, as they arrived and as token ids, with eight bytes each
    fields: &[(2, FieldCost::Raw), (3, FieldCost::Raw), (4, FieldCost::Raw), (8, FieldCost::Response)],
};
const TENSOR: MessageCost =
    MessageCost { size: 8 * ALLOCATION_OVERHEAD, fields: &[(5, FieldCost::Nested(&TENSOR_CONTENTS))] };
const INFER_REQUEST: MessageCost =
    MessageCost { size: CONVERSATION_BYTES, fields: &[(5, FieldCost::Nested(&TENSOR)), (7, FieldCost::Raw)] };
const PREDICT_PAIR_REQUEST: MessageCost = MessageCost { size: CONVERSATION_BYTES, fields: &[(1, FieldCost::Response)] };
const RERANK_REQUEST: MessageCost = MessageCost { size: CONVERSATION_BYTES, fields: &[(2, FieldCost::Response)] };

/// Returns the memory that a request takes until it is answered, beyond its encoded bytes. `path` is the HTTP/2 path of
/// the gRPC method. For invalid messages the result is arbitrary.
pub fn estimate_decoded_bytes(path: &str, message: &[u8]) -> usize {
    match path {
        "/assay.v1.RewardService/Score" | "/assay.v1.RewardService/Tokenize" => ITEMS_REQUEST.estimate(message),
        "/assay.v1.RewardService/ScoreStream" => STREAM_REQUEST.estimate(message),
        "/inference.GRPCInferenceService/ModelInfer" => INFER_REQUEST.estimate(message),
        "/tei.v1.Predict/PredictPair" | "/tei.v1.Predict/PredictPairStream" => PREDICT_PAIR_REQUEST.estimate(message),
        "/tei.v1.Rerank/Rerank" => RERANK_REQUEST.estimate(message),
        _ => 0,
    }
}

// === impl Item ===

impl Item {
    /// Returns the memory of its messages' JSON and of its template variables, once they are parsed.
    pub fn json_bytes(&self) -> usize {
        let messages = match &self.input {
            Some(Input::Messages(list) | Input::Group(Group { prompt: Some(Prompt::Messages(list)), .. })) => {
                &list.messages[..]
            }
            _ => &[],
        };
        let of_messages = messages.iter().flat_map(|message| [&message.tool_calls, &message.extra]);
        let fields = of_messages.chain([&self.tools, &self.documents, &self.chat_template_kwargs]);
        let of_fallbacks = self.fallbacks.iter().map(|fallback| FALLBACK_JSON.estimate(&fallback.encode_to_vec()));
        fields.map(|json| estimate_json_bytes(json.as_bytes())).chain(of_fallbacks).sum()
    }
}

// === impl MessageCost ===

impl MessageCost {
    fn estimate(&self, mut message: &[u8]) -> usize {
        let mut bytes = self.size;
        while let Some((number, value)) = read_field(&mut message) {
            bytes += match self.fields.iter().find(|(field_number, _)| *field_number == number) {
                Some((_, FieldCost::Nested(nested))) => nested.estimate(value),
                // an item beyond the limit is refused before it is parsed
                Some((_, FieldCost::Item)) => ITEM.estimate(value) + ITEM_JSON.estimate(value).min(MAX_ITEM_JSON_BYTES),
                Some((_, FieldCost::Json)) => estimate_json_bytes(value),
                Some((_, FieldCost::Response)) => CONVERSATION_BYTES + size_of::<String>() + ALLOCATION_OVERHEAD,
                Some((_, FieldCost::Ids)) => size_of::<u32>() * value.len().max(1),
                Some((_, FieldCost::Raw)) => RAW_EXPANSION * value.len().max(1),
                None => 0,
            };
        }
        bytes
    }
}

/// Reads the number of the next field, and its bytes if it is length-delimited.
fn read_field<'a>(message: &mut &'a [u8]) -> Option<(u32, &'a [u8])> {
    let (number, wire_type) = decode_key(message).ok()?;
    let length = match wire_type {
        WireType::Varint => {
            decode_varint(message).ok()?;
            return Some((number, &[]));
        }
        WireType::LengthDelimited => usize::try_from(decode_varint(message).ok()?).ok()?,
        WireType::SixtyFourBit => 8,
        WireType::ThirtyTwoBit => 4,
        // groups are not used by these protocols, and end the decoding
        WireType::StartGroup | WireType::EndGroup => return None,
    };

    let (value, rest) = message.split_at_checked(length)?;
    *message = rest;
    Some((number, value))
}

#[cfg(test)]
mod tests;
