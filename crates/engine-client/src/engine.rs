//! An engine that was found to have the right model, and its calls.

use serde::Deserialize;
use serde_json::{Value, json};

use crate::answer::{Completion, ModelNames, checked_probabilities};
use crate::endpoint::Endpoint;
use crate::error::{Error, excerpt};
use crate::{llama_cpp, vllm};

/// The model that an engine must have.
#[derive(Debug, Clone)]
pub struct ExpectedModel {
    /// Its name at the engine.
    pub name: String,
    /// Number of tokens that a prompt and its completion may have together.
    pub max_length: usize,
    /// Texts that the engine must tokenize alike.
    pub samples: Vec<TokenizedSample>,
}

/// A text with its ids.
#[derive(Debug, Clone)]
pub struct TokenizedSample {
    /// The text.
    pub text: String,
    /// Its ids, without added BOS or end tokens.
    pub ids: Vec<u32>,
}

/// A checked engine.
#[derive(Clone)]
pub struct Engine {
    endpoint: Endpoint,
    program: Program,
    model: ModelNames,
    slots: usize,
    cache_salt: Option<String>,
}

#[derive(Clone, Copy)]
enum Program {
    Vllm,
    LlamaCpp,
}

#[derive(Deserialize)]
struct ModelList {
    data: Vec<ListedModel>,
}

#[derive(Deserialize)]
struct ListedModel {
    id: String,
    owned_by: String,
    /// Only vLLM has it, and not for adapters.
    max_model_len: Option<usize>,
    /// The path of its weights, at vLLM.
    root: Option<String>,
}

#[derive(Deserialize)]
struct Tokenized {
    tokens: Vec<u32>,
}

impl Engine {
    /// Finds out which program serves at an endpoint, and checks its model. The engine computes nothing for that.
    ///
    /// # Errors
    /// [`Error::Mismatch`] for another program, model or tokenizer, and for a context that is too short.
    pub async fn connect(endpoint: &Endpoint, expected: &ExpectedModel) -> Result<Self, Error> {
        let ExpectedModel { name, max_length, samples } = expected;
        let ModelList { data: models } = endpoint.get("/v1/models").await?;
        let Some(listed) = models.iter().find(|model| model.id == *name) else {
            let names = excerpt(&format!("{:?}", Vec::from_iter(models.iter().map(|model| &model.id))));
            return Err(Error::Mismatch(format!(
                "has no model {name:?}, only {names}: if one of these is that model, set engine.name to it"
            )));
        };

        let (program, slots, context) = match listed.owned_by.as_str() {
            "vllm" | "vllm-frontend-rs" => {
                let context = listed.max_model_len.or(models.iter().find_map(|base| base.max_model_len));
                (Program::Vllm, vllm::DEFAULT_SLOTS, context.unwrap_or_default())
            }
            "llamacpp" => {
                let properties: llama_cpp::Properties = endpoint.get(&llama_cpp::properties_path(name)).await?;
                (Program::LlamaCpp, properties.total_slots.get(), properties.default_generation_settings.n_ctx)
            }
            other => return Err(Error::Mismatch(format!("is {:?}: use vLLM or llama.cpp", excerpt(other)))),
        };

        let is_alias = |other: &&ListedModel| {
            other.max_model_len.is_some() && listed.max_model_len.is_some() && other.root == listed.root
        };
        let aliases = models.iter().filter(is_alias).map(|other| other.id.clone()).collect();
        let model = ModelNames { asked: name.clone(), aliases };

        let engine = Self { endpoint: endpoint.clone(), program, model, slots, cache_salt: None };
        for sample in samples {
            engine.check_tokens(sample).await?;
        }
        if context < *max_length {
            return Err(Error::Mismatch(format!(
                "holds {context} tokens of a sequence, and not {max_length}: set max_length = {context} beside the \
                 model, or start the engine with a longer context"
            )));
        }
        Ok(engine)
    }

    async fn check_tokens(&self, sample: &TokenizedSample) -> Result<(), Error> {
        let body = match self.program {
            Program::Vllm => vllm::tokenize_body(&self.model.asked, &sample.text),
            Program::LlamaCpp => llama_cpp::tokenize_body(&self.model.asked, &sample.text),
        };
        let Tokenized { tokens } = self.endpoint.post("/tokenize", body, sample.ids.len()).await?;
        // the tokenizers of mistral-common have the same ids, but read a special token in a text as plain text
        let is_spelled = matches!(self.program, Program::Vllm) && sample.ids.len() == 1 && tokens.len() > 1;
        if tokens == sample.ids || is_spelled {
            return Ok(());
        }
        Err(Error::Mismatch(format!(
            "has another tokenizer, with other ids for {:?}: set model to the model that the engine has loaded",
            sample.text
        )))
    }

    /// Returns it with a new connection for each call. A load balancer can give each to another pod.
    pub fn on_new_connections(&self) -> Self {
        Self { endpoint: self.endpoint.on_new_connections(), ..self.clone() }
    }

    /// Returns it for calls that share cached prefixes only with calls of the same salt. llama.cpp has no such means.
    pub fn with_cache_salt(&self, cache_salt: Option<String>) -> Self {
        Self { cache_salt, ..self.clone() }
    }

    /// Returns the fields that every question for vLLM has.
    fn vllm_body(&self) -> Value {
        let mut body = json!({ "model": self.model.asked });
        if let Some(salt) = &self.cache_salt {
            body["cache_salt"] = salt.as_str().into();
        }
        body
    }

    /// Returns the number of sequences that it computes at a time, as far as that is known.
    pub fn slots(&self) -> usize {
        self.slots
    }

    /// Asks for the number of its data-parallel ranks, which compute separate requests; None if it does not tell.
    pub async fn data_parallel_size(&self) -> Option<usize> {
        match self.program {
            Program::Vllm => vllm::data_parallel_size(&self.endpoint).await,
            Program::LlamaCpp => None,
        }
    }

    /// Continues a prompt greedily, until the model ends its turn or has written `max_tokens`.
    ///
    /// # Errors
    /// If the call fails, or its answer is invalid.
    pub async fn generate(&self, prompt: &[u32], max_tokens: usize) -> Result<Completion, Error> {
        let completion = match self.program {
            Program::Vllm => vllm::generate(&self.endpoint, &self.model, prompt, max_tokens, self.vllm_body()).await?,
            Program::LlamaCpp => llama_cpp::generate(&self.endpoint, &self.model, prompt, max_tokens).await?,
        };
        completion.checked(max_tokens)
    }

    /// Returns the logarithm of the probability with which each label follows a prompt. All are finite.
    ///
    /// # Errors
    /// If the call fails, or its answer is invalid.
    pub async fn read_labels(&self, prompt: &[u32], labels: &[u32]) -> Result<Vec<f32>, Error> {
        let values = match self.program {
            Program::Vllm => vllm::read_labels(&self.endpoint, &self.model, prompt, labels, self.vllm_body()).await?,
            Program::LlamaCpp => llama_cpp::read_labels(&self.endpoint, &self.model, prompt, labels).await?,
        };
        checked_probabilities(labels, &values)
    }

    /// Returns the logit of a reward model's head at the last token of a conversation. It is finite.
    ///
    /// # Errors
    /// If the call fails, or its answer is invalid. [`Error::Mismatch`] if the engine has no such head.
    pub async fn read_score(&self, conversation: &[u32]) -> Result<f32, Error> {
        match self.program {
            Program::Vllm => vllm::classify(&self.endpoint, &self.model, conversation, self.vllm_body()).await,
            Program::LlamaCpp => Err(Error::Mismatch("is llama.cpp: a reward model needs vLLM".to_owned())),
        }
    }
}
