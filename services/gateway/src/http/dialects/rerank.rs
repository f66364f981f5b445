//! Relevance of documents to a query: `/score` and `/rerank` of vLLM, Cohere and compatible servers.
//!
//! The query is a user message, and the document is an assistant message, rendered with the model's template. The query
//! is computed once for all documents.

use serde::{Deserialize, Serialize};
use serde_json::json;

use super::exchange::{Activation, Clients, ConversationScore, Route, ScoreBody, ScoringRequest, ScoringResult, score};
use super::fields::{Document, Documents, Inputs, List, Others, TokenUsage, Truncation, ranked_texts};
use crate::problem::Problem;

pub(in crate::http) const ROUTES: &[Route] = &[
    Route::post("/score", &CLIENTS, score::<PairsRequest>),
    Route::post("/v1/score", &CLIENTS, score::<PairsRequest>).identified_by(&["text_1", "queries", "data_1"]),
    Route::post("/rerank", &CLIENTS, score::<Ranking>).identified_by(&["documents"]).unless(&["texts"]),
    Route::post("/v1/rerank", &CLIENTS, score::<Ranking>),
    Route::post("/v2/rerank", &CLIENTS, score::<Ranking>),
];

/// Clients retry after a 429. Those of Cohere read `message`.
const CLIENTS: Clients = Clients {
    patience: None,
    error: |problem, status| {
        let message = problem.to_string();
        json!({ "message": message, "error": { "message": message, "code": status.as_u16() } })
    },
};

#[derive(Deserialize)]
struct PairsRequest {
    model: Option<String>,
    #[serde(alias = "queries", alias = "data_1")]
    text_1: Documents,
    #[serde(alias = "documents", alias = "items", alias = "data_2")]
    text_2: Documents,
    #[serde(alias = "activation")]
    use_activation: Option<bool>,
    truncate_prompt_tokens: Option<i64>,
    truncation_side: Option<Truncation>,
    max_tokens_per_query: Option<usize>,
    max_tokens_per_doc: Option<usize>,
    #[serde(flatten)]
    _others: Others,
}

#[derive(Deserialize)]
struct Ranking {
    model: Option<String>,
    query: Document,
    documents: Documents,
    texts: Option<Documents>,
    /// `None` and 0 return all.
    top_n: Option<usize>,
    #[serde(alias = "activation")]
    use_activation: Option<bool>,
    return_documents: Option<bool>,
    truncate_prompt_tokens: Option<i64>,
    truncation_side: Option<Truncation>,
    max_tokens_per_query: Option<usize>,
    max_tokens_per_doc: Option<usize>,
    #[serde(flatten)]
    _others: Others,
}

#[derive(Serialize)]
struct PairScore {
    index: usize,
    object: &'static str,
    score: f32,
}

/// Documents, the best first.
#[derive(Serialize)]
struct RankedDocuments {
    id: String,
    model: String,
    usage: TokenUsage,
    results: Vec<RankedDocument>,
}

#[derive(Serialize)]
struct RankedDocument {
    index: usize,
    #[serde(skip_serializing_if = "Option::is_none")]
    document: Option<Text>,
    relevance_score: f32,
}

#[derive(Serialize)]
struct Text {
    text: String,
}

/// Returns the maximum number of tokens of a query and of a document. 0 is no limit, as in vLLM.
fn longest_parts(query: Option<usize>, document: Option<usize>) -> (usize, usize) {
    (query.unwrap_or_default(), document.unwrap_or_default())
}

impl ScoreBody for PairsRequest {
    type Answer = List<PairScore>;

    fn request(&mut self) -> Result<ScoringRequest, Problem> {
        let none = || Documents::Many(Vec::new());
        let queries: Vec<String> = std::mem::replace(&mut self.text_1, none()).into();
        let documents: Vec<String> = std::mem::replace(&mut self.text_2, none()).into();
        let inputs = match <[String; 1]>::try_from(queries) {
            Ok([query]) => Inputs::answers("text_2", query, documents),
            Err(queries) if queries.len() == documents.len() => {
                let pair = |(query, document)| Inputs::answers("text_2", query, vec![document]).list;
                let list = queries.into_iter().zip::<Vec<String>>(documents).flat_map(pair).collect();
                Inputs { list, field: "text_2", is_list: true }
            }
            Err(_) => return Err(Problem::bad_request("text_1", "expected one text, or as many as in text_2")),
        };
        let model = self.model.take().unwrap_or_default();
        let activation = Activation::of("use_activation", self.use_activation);
        let longest_parts = longest_parts(self.max_tokens_per_query, self.max_tokens_per_doc);
        let request =
            ScoringRequest { model, longest_parts, activation, inputs: inputs.some()?, ..ScoringRequest::default() };
        request.cut(self.truncate_prompt_tokens, self.truncation_side)
    }

    fn answer(self, scores: ScoringResult) -> List<PairScore> {
        List::new("score", scores, |index, scored| PairScore { index, object: "score", score: scored.score() })
    }
}

impl ScoreBody for Ranking {
    type Answer = RankedDocuments;

    fn request(&mut self) -> Result<ScoringRequest, Problem> {
        let texts = ranked_texts(self.texts.take(), Some(self.documents.clone()))?;
        let inputs = Inputs::answers("documents", self.query.clone().into(), texts).some()?;
        let model = self.model.take().unwrap_or_default();
        let activation = Activation::of("use_activation", self.use_activation);
        let longest_parts = longest_parts(self.max_tokens_per_query, self.max_tokens_per_doc);
        let request = ScoringRequest { model, longest_parts, activation, inputs, ..ScoringRequest::default() };
        request.cut(self.truncate_prompt_tokens, self.truncation_side)
    }

    fn answer(self, scores: ScoringResult) -> RankedDocuments {
        let usage = TokenUsage::of(&scores);
        let ScoringResult { id, model, each, .. } = scores;
        let returned = self.return_documents.unwrap_or(true);
        let found = |(index, (scored, text)): (usize, (ConversationScore, String))| RankedDocument {
            index,
            document: returned.then_some(Text { text }),
            relevance_score: scored.score(),
        };
        let mut results: Vec<_> =
            each.into_iter().zip::<Vec<String>>(self.documents.into()).enumerate().map(found).collect();
        results.sort_by(|a, b| b.relevance_score.total_cmp(&a.relevance_score));
        results.truncate(self.top_n.filter(|most| *most > 0).unwrap_or(usize::MAX));
        RankedDocuments { id: format!("rerank-{id}"), model, usage, results }
    }
}
