//! Tests the selection of the class. The encoder's tests compare the resulting tokenizers with transformers.

use super::*;

fn class(tokenizer_class: &str, model_type: &str, byte_level: bool) -> Result<TokenizerClass, Error> {
    let named = |name: &str| (!name.is_empty()).then(|| name.to_owned());
    let names =
        ClassNames { tokenizer_class: named(tokenizer_class), config_class: None, model_type: named(model_type) };
    names.class(byte_level)
}

#[test]
fn the_tokenizer_class_is_chosen_as_in_transformers() {
    for (tokenizer_class, model_type, byte_level, expected) in [
        ("", "", true, TokenizerClass::File),
        ("", "llama", false, TokenizerClass::File),
        ("", "gemma2", false, TokenizerClass::Gemma),
        ("", "qwen3", true, TokenizerClass::Qwen2),
        ("PreTrainedTokenizerFast", "gemma2", false, TokenizerClass::File),
        ("GemmaTokenizerFast", "gemma2", false, TokenizerClass::Gemma),
        ("GemmaTokenizer", "llama", false, TokenizerClass::Gemma),
        ("LlamaTokenizerFast", "llama", true, TokenizerClass::File),
        ("LlamaTokenizerFast", "llama", false, TokenizerClass::Llama),
        ("LlamaTokenizer", "mistral", false, TokenizerClass::File),
        ("GPT2Tokenizer", "llama", true, TokenizerClass::Gpt2),
        ("LlamaTokenizer", "qwen2", true, TokenizerClass::Qwen2),
        ("Unheard", "qwen3", true, TokenizerClass::File),
    ] {
        assert_eq!(class(tokenizer_class, model_type, byte_level), Ok(expected), "{tokenizer_class} {model_type}");
    }
    assert_eq!(class("CohereTokenizerFast", "llama", true), Err(Error::TokenizerClass("CohereTokenizer".to_owned())));
}
