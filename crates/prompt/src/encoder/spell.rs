//! Finds the text of each token of a conversation, for people to read.

use super::Encoder;

impl Encoder {
    /// Returns the part of a rendered `text` that each of its `ids` stands for. A character that takes several tokens
    /// belongs to the first, and the others are empty. Tokens that the encoder added are spelled as in the vocabulary.
    ///
    /// Returns `None` if the ids are not those of the text, as after a truncation.
    pub fn token_texts(&self, text: &str, ids: &[u32]) -> Option<Vec<String>> {
        let encoding = self.tokenizer.encode_with_offsets(text)?;
        let text_bos_count = self.tokenizer.count_leading_bos(encoding.get_ids());
        let (bos_ids, after_bos) = ids.split_at(self.tokenizer.count_leading_bos(ids));
        let end_ids = after_bos.strip_prefix(&encoding.get_ids()[text_bos_count..])?;

        let mut start = 0;
        let mut parts = Vec::with_capacity(encoding.len());
        for (_, end) in encoding.get_offsets() {
            let end = text.ceil_char_boundary(*end).max(start);
            parts.push(text[start..end].to_owned());
            start = end;
        }

        let spell = |id: &u32| self.token(*id).unwrap_or_default();
        let text_parts = parts.into_iter().skip(text_bos_count);
        Some(bos_ids.iter().map(spell).chain(text_parts).chain(end_ids.iter().map(spell)).collect())
    }
}
