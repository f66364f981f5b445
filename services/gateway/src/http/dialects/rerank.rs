//! Relevance of documents to a query: `/score` and `/rerank` of vLLM, Cohere and compatible servers.
//!
//! The query is a user message, and the document is an assistant message, rendered with the model's template. The query
//! is computed once for all documents.

use conversation::Truncate;
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::exchange::{
    Activation, ClientProfile, DialectRequest, Document, Documents, Inputs, OpenAiList, OtherFields, PartLimits,
    ScoreBody, ScoreParams, ScoringResult, TokenUsage, score, texts_to_rank,
};
use crate::http::Route;
use crate::problem::Problem;

pub(in crate::http) const ROUTES: &[Route] = &[
    Route::post("/score", &CLIENTS, score::<PairsRequest>),
    Route::post("/v1/score", &CLIENTS, score::<PairsRequest>).identified_by(&["text_1", "queries", "data_1"]),
    Route::post("/rerank", &CLIENTS, score::<Ranking>).identified_by(&["documents"]).excluded_by(&["texts"]),
    Route::post("/v1/rerank", &CLIENTS, score::<Ranking>),
    Route::post("/v2/rerank", &CLIENTS, score::<Ranking>),
];

/// Clients retry after a 429. Those of Cohere read `message`.
const CLIENTS: ClientProfile = ClientProfile {
    wait_timeout: None,
    error_body: |problem, status| {
        let message = problem.to_string();
        json!({ "message": message, "error": { "message": message, "code": status.as_u16() } })
    },
};

/// A request to `/score`: queries in `text_1`, and documents in `text_2`. One query is paired with all documents.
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
    truncation_side: Option<Truncate>,
    max_tokens_per_query: Option<usize>,
    max_tokens_per_doc: Option<usize>,
    #[serde(alias = "instruct")]
    instruction: Option<String>,
    #[serde(flatten)]
    others: OtherFields,
}

/// A request to `/rerank`.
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
    truncation_side: Option<Truncate>,
    max_tokens_per_query: Option<usize>,
    max_tokens_per_doc: Option<usize>,
    #[serde(alias = "instruct")]
    instruction: Option<String>,
    #[serde(flatten)]
    others: OtherFields,
}

/// An entry in the response of `/score`.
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
    document: Option<DocumentText>,
    relevance_score: f32,
}

#[derive(Serialize)]
struct DocumentText {
    text: String,
}

/// Converts the maximum numbers of tokens of a query and of a document. 0 is no limit, as in vLLM.
fn part_limits(query: Option<usize>, document: Option<usize>) -> PartLimits {
    PartLimits { question: query.unwrap_or_default(), answer: document.unwrap_or_default() }
}

impl ScoreBody for PairsRequest {
    type Response = OpenAiList<PairScore>;

    fn take_params(&mut self, request: &DialectRequest) -> Result<ScoreParams, Problem> {
        let reading = request.reading(self.model.as_deref())?;
        let unread = self.text_2.unread();
        let empty = || Documents::Many(Vec::new());
        let queries: Vec<String> = std::mem::replace(&mut self.text_1, empty()).into();
        let documents: Vec<String> = std::mem::replace(&mut self.text_2, empty()).into();

        let inputs = match <[String; 1]>::try_from(queries) {
            Ok([query]) => Inputs::from_answers("text_2", query, documents, reading)?,
            Err(queries) if queries.len() == documents.len() => {
                let mut list = Vec::new();
                for (query, document) in queries.into_iter().zip(documents) {
                    list.extend(Inputs::from_answers("text_2", query, vec![document], reading)?.list);
                }
                Inputs { list, field: "text_2", is_list: true }
            }
            Err(_) => return Err(Problem::bad_request("text_1", "expected one text, or as many as in text_2")),
        };

        let params = ScoreParams {
            model: self.model.take().unwrap_or_default(),
            part_limits: part_limits(self.max_tokens_per_query, self.max_tokens_per_doc),
            activation: Activation::from_vllm(self.use_activation),
            inputs: inputs.non_empty()?,
            unread,
            instruction: self.instruction.take(),
            ..ScoreParams::new(&self.others)
        };
        params.with_vllm_truncation(self.truncate_prompt_tokens, self.truncation_side)
    }

    fn into_response(self, scores: ScoringResult) -> OpenAiList<PairScore> {
        OpenAiList::new("score", scores, |index, conversation| PairScore {
            index,
            object: "score",
            score: conversation.score(),
        })
    }
}

impl ScoreBody for Ranking {
    type Response = RankedDocuments;

    fn take_params(&mut self, request: &DialectRequest) -> Result<ScoreParams, Problem> {
        let reading = request.reading(self.model.as_deref())?;
        let texts = texts_to_rank(self.texts.take(), Some(self.documents.clone()))?;

        let params = ScoreParams {
            model: self.model.take().unwrap_or_default(),
            part_limits: part_limits(self.max_tokens_per_query, self.max_tokens_per_doc),
            activation: Activation::from_vllm(self.use_activation),
            inputs: Inputs::from_answers("documents", self.query.clone().into(), texts, reading)?.non_empty()?,
            unread: self.documents.unread(),
            instruction: self.instruction.take(),
            ..ScoreParams::new(&self.others)
        };
        params.with_vllm_truncation(self.truncate_prompt_tokens, self.truncation_side)
    }

    fn into_response(self, scores: ScoringResult) -> RankedDocuments {
        let usage = TokenUsage::new(&scores);
        let ScoringResult { id, model, conversations, .. } = scores;
        let returns_documents = self.return_documents.unwrap_or(true);
        let texts: Vec<String> = self.documents.into();

        let mut results = Vec::with_capacity(texts.len());
        for (index, (conversation, text)) in conversations.iter().zip(texts).enumerate() {
            let document = returns_documents.then_some(DocumentText { text });
            results.push(RankedDocument { index, document, relevance_score: conversation.score() });
        }

        results.sort_by(|a, b| b.relevance_score.total_cmp(&a.relevance_score));
        results.truncate(self.top_n.filter(|top_n| *top_n > 0).unwrap_or(usize::MAX));
        RankedDocuments { id: format!("rerank-{id}"), model, usage, results }
    }
}
