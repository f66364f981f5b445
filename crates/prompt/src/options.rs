//! The options with which a caller encodes an input.

use conversation::{MessageOptions, Truncate};

/// Options of one call.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Options {
    /// Maximum number of tokens of a conversation, including the BOS token.
    pub max_length: Option<usize>,
    /// The side to truncate if a conversation is longer.
    pub truncate: Truncate,
    /// Encode the text of special tokens inside the messages of [`Content::Messages`] and [`Content::Group`] as plain text.
    ///
    /// Off, as by default in Hugging Face: `<end_of_turn>` in a user's text becomes the token that ends a turn.
    ///
    /// On: every control token's text inside a string of a message is encoded as text. It is encoded separately,
    /// without the added tokens, and the text on both sides as usual. Control tokens are the special tokens, and the
    /// other added tokens that the template's source contains (`<think>`). The characters U+F0000 and U+F0001 are
    /// removed from messages. This is `sanitize_control_tokens` of transformers and gives the same ids.
    ///
    /// - [`Content::Text`] is not affected: its special tokens are intended.
    /// - A template that changes letters (`| lower`) or joins pieces of content can still produce a token's text that
    ///   was not there before.
    /// - A model whose tokenizer_config.json has `sanitize_control_tokens: true` always uses this mode.
    ///
    /// [`Content::Messages`]: conversation::Content::Messages
    /// [`Content::Group`]: conversation::Content::Group
    /// [`Content::Text`]: conversation::Content::Text
    pub strict_special_tokens: bool,
    /// The changes to messages before they are rendered.
    pub messages: MessageOptions,
}
