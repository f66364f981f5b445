//! The classifier of each family: transformers' `...ForSequenceClassification`.

use architecture::{Bidirectional, Config, Family};
use candle_core::{Device, IndexOp as _, Module as _, Result, Tensor};
use candle_nn::{Linear, VarBuilder, linear};
use candle_transformers::models::bert::BertModel;
use candle_transformers::models::debertav2::DebertaV2SeqClassificationModel;
use candle_transformers::models::xlm_roberta::XLMRobertaForSequenceClassification;
use model::SequenceModel;

use crate::settings;

/// An encoder model with its head.
pub(crate) struct Classifier {
    family_model: FamilyModel,
    /// The token after whose first occurrence all tokens have type 1.
    type_separator: Option<u32>,
}

enum FamilyModel {
    /// candle has no classifier for BERT, so its pooler and its head are here.
    Bert {
        layers: Box<BertModel>,
        pooler: Linear,
        head: Linear,
    },
    Roberta(Box<XLMRobertaForSequenceClassification>),
    Deberta(Box<DebertaV2SeqClassificationModel>),
}

// === impl Classifier ===

impl Classifier {
    pub(crate) fn load(config: &Config, model: &Bidirectional, tensors: &VarBuilder<'_>) -> Result<Self> {
        let hidden = config.hidden;
        let labels = config.outputs();

        let family_model = match &model.deberta {
            Some(deberta) => {
                let settings = settings::deberta(config, model, deberta);
                FamilyModel::Deberta(
                    DebertaV2SeqClassificationModel::load(tensors.pp("deberta"), &settings, None)?.into(),
                )
            }
            None if model.family == Family::Bert => FamilyModel::Bert {
                layers: BertModel::load(tensors.pp("bert"), &settings::bert(config, model))?.into(),
                pooler: linear(hidden, hidden, tensors.pp("bert.pooler.dense"))?,
                head: linear(hidden, labels, tensors.pp("classifier"))?,
            },
            None => {
                let settings = settings::roberta(config, model);
                FamilyModel::Roberta(
                    XLMRobertaForSequenceClassification::new(labels, &settings, tensors.clone())?.into(),
                )
            }
        };
        Ok(Self { family_model, type_separator: model.type_separator })
    }

    fn forward(&self, ids: &[u32]) -> Result<Vec<f32>> {
        let first_text_end = ids.iter().position(|id| Some(*id) == self.type_separator).unwrap_or(ids.len());
        let types = (0..ids.len()).map(|index| u32::from(index > first_text_end));
        let types = Tensor::from_iter(types, &Device::Cpu)?.unsqueeze(0)?; // (1, tokens)
        let ids = Tensor::new(ids, &Device::Cpu)?.unsqueeze(0)?; // (1, tokens)

        let logits = match &self.family_model {
            FamilyModel::Bert { layers, pooler, head } => {
                let first_token = layers.forward(&ids, &types, None)?.i((.., 0))?.contiguous()?; // (1, hidden)
                head.forward(&pooler.forward(&first_token)?.tanh()?)?
            }
            FamilyModel::Roberta(model) => model.forward(&ids, &ids.ones_like()?, &types)?,
            FamilyModel::Deberta(model) => model.forward(&ids, Some(types), None)?,
        }; // (1, labels)
        logits.squeeze(0)?.to_vec1()
    }
}

impl SequenceModel for Classifier {
    fn logits(&self, ids: &[u32]) -> model::Result<Vec<f32>> {
        let problem = |error| format!("a conversation of {} tokens cannot be computed: {error}", ids.len());
        self.forward(ids).map_err(|error| model::Error::Sequence(problem(error)))
    }
}
