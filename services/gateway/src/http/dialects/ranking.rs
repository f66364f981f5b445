//! NVIDIA NIM's ranking of passages. The query is a user message, and each passage is an assistant message, as in
//! `rerank`.

use conversation::Truncate;
use reward::RewardOptions;
use serde::{Deserialize, Serialize};

use crate::exchange::{
    ClientProfile, ConversationScore, DialectRequest, Document, Inputs, OtherFields, ScoreBody, ScoreParams,
    ScoringResult, TokenUsage, plain_error, score,
};
use crate::http::Route;
use crate::problem::Problem;

pub(in crate::http) const ROUTES: &[Route] = &[
    Route::post("/v1/ranking", &CLIENTS, score::<Ranking>),
    Route::post("/v1/retrieval/{model}/reranking", &CLIENTS, score::<Ranking>),
    // the name of a model may be `owner/name`
    Route::post("/v1/retrieval/{model}/{name}/reranking", &CLIENTS, score::<Ranking>),
];

const CLIENTS: ClientProfile = ClientProfile { wait_timeout: None, error_body: plain_error };

/// A request to rank passages by their relevance to a query.
#[derive(Deserialize)]
struct Ranking {
    model: Option<String>,
    query: Document,
    passages: Vec<Document>,
    truncate: Option<NimTruncation>,
    /// `None` returns all.
    top_k: Option<usize>,
    #[serde(flatten)]
    others: OtherFields,
}

/// Truncation of a conversation that is too long.
#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
enum NimTruncation {
    None,
    End,
}

/// Passages, the best first.
#[derive(Serialize)]
struct RankedPassages {
    rankings: Vec<PassageRank>,
    usage: TokenUsage,
}

#[derive(Serialize)]
struct PassageRank {
    index: usize,
    logit: f32,
}

impl ScoreBody for Ranking {
    type Response = RankedPassages;

    fn take_params(&mut self, request: &DialectRequest) -> Result<ScoreParams, Problem> {
        let reading = request.reading(self.model.as_deref())?;
        let unread = self.passages.iter().map(Document::unread).collect();
        let passages = std::mem::take(&mut self.passages).into_iter().map(Into::into).collect();
        let inputs = Inputs::from_answers("passages", self.query.clone().into(), passages, reading)?.non_empty()?;

        let truncation = match self.truncate {
            None | Some(NimTruncation::None) => None,
            Some(NimTruncation::End) => Some(Truncate::Right),
        };
        let options = RewardOptions { truncation, ..RewardOptions::default() };

        Ok(ScoreParams {
            unread,
            model: self.model.take().unwrap_or_default(),
            options,
            inputs,
            ..ScoreParams::new(&self.others)
        })
    }

    fn into_response(self, scores: ScoringResult) -> RankedPassages {
        let usage = TokenUsage::new(&scores);
        let logits = scores.conversations.iter().map(ConversationScore::score);
        let mut rankings: Vec<_> = logits.enumerate().map(|(index, logit)| PassageRank { index, logit }).collect();

        rankings.sort_by(|a, b| b.logit.total_cmp(&a.logit));
        rankings.truncate(self.top_k.unwrap_or(usize::MAX));
        RankedPassages { rankings, usage }
    }
}
