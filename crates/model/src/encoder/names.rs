//! The names of the modules in the checkpoints of each family.

use architecture::Family;

/// The modules of a classifier.
pub(super) struct ModuleNames {
    pub(super) embeddings: &'static str,
    pub(super) layers: &'static str,
    pub(super) pooler: &'static str,
    pub(super) head: &'static str,

    // within a layer
    pub(super) queries: &'static str,
    pub(super) keys: &'static str,
    pub(super) values: &'static str,
    pub(super) output: &'static str,
    pub(super) attention_norm: &'static str,
    pub(super) up: &'static str,
    pub(super) down: &'static str,
    pub(super) mlp_norm: &'static str,
}

const BERT: ModuleNames = ModuleNames {
    embeddings: "bert.embeddings",
    layers: "bert.encoder.layer",
    pooler: "bert.pooler.dense",
    head: "classifier",
    queries: "attention.self.query",
    keys: "attention.self.key",
    values: "attention.self.value",
    output: "attention.output.dense",
    attention_norm: "attention.output.LayerNorm",
    up: "intermediate.dense",
    down: "output.dense",
    mlp_norm: "output.LayerNorm",
};

const ROBERTA: ModuleNames = ModuleNames {
    embeddings: "roberta.embeddings",
    layers: "roberta.encoder.layer",
    pooler: "classifier.dense",
    head: "classifier.out_proj",
    ..BERT
};

const DISTILBERT: ModuleNames = ModuleNames {
    embeddings: "distilbert.embeddings",
    layers: "distilbert.transformer.layer",
    pooler: "pre_classifier",
    head: "classifier",
    queries: "attention.q_lin",
    keys: "attention.k_lin",
    values: "attention.v_lin",
    output: "attention.out_lin",
    attention_norm: "sa_layer_norm",
    up: "ffn.lin1",
    down: "ffn.lin2",
    mlp_norm: "output_layer_norm",
};

const DEBERTA: ModuleNames = ModuleNames {
    embeddings: "deberta.embeddings",
    layers: "deberta.encoder.layer",
    pooler: "pooler.dense",
    queries: "attention.self.query_proj",
    keys: "attention.self.key_proj",
    values: "attention.self.value_proj",
    ..BERT
};

impl ModuleNames {
    pub(super) fn of(family: Family) -> Self {
        match family {
            Family::Bert => BERT,
            Family::DistilBert => DISTILBERT,
            Family::Roberta | Family::XlmRoberta => ROBERTA,
            Family::DebertaV2 => DEBERTA,
        }
    }
}
