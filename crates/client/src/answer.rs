//! Types of the items that go in and the results that come out.

#![expect(clippy::result_large_err, reason = "a failure is smaller than the score that it replaces")]

use proto::v1;
use proto::v1::ProblemCode;

/// An item to score, tagged with a token of the caller.
#[derive(Debug, Clone, PartialEq)]
pub struct WorkItem<T> {
    /// Returned unchanged with the answer.
    pub token: T,
    /// The item. `None` is answered without results, in order with the other items.
    pub item: Option<v1::Item>,
}

/// The results of one item.
#[derive(Debug, Clone, PartialEq)]
pub struct ItemAnswer<T> {
    /// Token of the [`WorkItem`].
    pub token: T,
    /// One result for each conversation of the item, in order.
    pub results: Vec<Result<Score, ScoreFailure>>,
}

/// The score of one conversation.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Score {
    /// First output of the model: the raw logit, or the first feature. Always finite.
    pub score: f32,
    /// The features, if they were requested.
    pub outputs: Vec<f32>,
    /// The scores of the steps, if there are any.
    pub steps: Vec<f32>,
    /// Name of the output that `score` is, if the model has several.
    pub score_name: String,
    /// The other outputs of such a model, in order.
    pub named_outputs: Vec<v1::NamedOutput>,
    /// The verdicts of a judge, one for each criterion.
    pub criteria: Vec<v1::Verdict>,
    /// Number of tokens that a judge has written for it.
    pub generated_tokens: u32,
    /// The critiques of a judge that keeps them.
    pub critiques: Vec<v1::Critique>,
    /// The score of each part of the reward.
    pub part_scores: Vec<v1::PartScore>,
    /// Number of tokens that were scored.
    pub tokens: u32,
    /// Number of these tokens that were computed for it. A shared prefix counts for one of its conversations.
    pub computed_tokens: u32,
    /// Number of these tokens that came from the prefix cache.
    pub reused_tokens: u32,
    /// Number of tokens before truncation, if the conversation was truncated.
    pub truncated_from: Option<u32>,
    /// The names of the parts that did not reach the model.
    pub unread: Vec<String>,
    /// The names of the readings that come from the text of the conversation.
    pub guesses: Vec<String>,
    /// Generation of the weights.
    pub generation: u64,
    /// Identifies everything that the exact value of the score depends on.
    pub fingerprint: String,
    /// True if the response has given up, so that `score` is the fallback reward.
    pub is_fallback: bool,
    /// True if it comes from the gateway's cache of scores.
    pub is_cached: bool,
}

/// The reason why a conversation has no score.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
#[error("{}{message}", path_prefix(path))]
pub struct ScoreFailure {
    /// Status of the conversation; never OK or TRUNCATED.
    pub status: v1::Status,
    /// Machine-readable cause. Unspecified if the gateway sends none, or one that this client does not know.
    pub code: ProblemCode,
    /// Place of the error in the item, such as `messages[2].role`, `responses[1]` or `token_ids[7]`. Empty if the whole
    /// item is at fault.
    pub path: String,
    /// Description for people, without the place.
    pub message: String,
    /// Number of tokens of the conversation, as far as the gateway has counted them; a minimum if it is too long.
    pub tokens: u32,
    /// The verdicts of a judge whose label mass is too low.
    pub criteria: Vec<v1::Verdict>,
    /// Number of tokens that a judge has written for it.
    pub generated_tokens: u32,
    /// The critiques of a judge that keeps them.
    pub critiques: Vec<v1::Critique>,
    /// The scores of the reward's parts, of which one has none.
    pub part_scores: Vec<v1::PartScore>,
    /// The reward in place of a score, with the option `missing`.
    pub substitute: Option<f32>,
    /// The reason for that reward.
    pub substitute_reason: Option<String>,
    /// The names of the readings that come from the text of the conversation.
    pub guesses: Vec<String>,
}

// === impl WorkItem ===

impl<T> WorkItem<T> {
    /// Creates work from an item.
    pub fn new(token: T, item: v1::Item) -> Self {
        Self { token, item: Some(item) }
    }

    /// Creates work without an item. Its answer has no results, and keeps its place in the order.
    pub fn none(token: T) -> Self {
        Self { token, item: None }
    }
}

// === impl ScoreFailure ===

impl ScoreFailure {
    /// Creates the failure of an invalid conversation.
    pub fn invalid(message: impl Into<String>) -> Self {
        Self::new(v1::Status::Invalid, message)
    }

    pub(crate) fn new(status: v1::Status, message: impl Into<String>) -> Self {
        Self {
            status,
            code: ProblemCode::Unspecified,
            path: String::new(),
            message: message.into(),
            tokens: 0,
            criteria: Vec::new(),
            generated_tokens: 0,
            critiques: Vec::new(),
            part_scores: Vec::new(),
            substitute: None,
            substitute_reason: None,
            guesses: Vec::new(),
        }
    }
}

fn path_prefix(path: &str) -> String {
    if path.is_empty() { String::new() } else { format!("{path}: ") }
}

/// Converts results of the protocol, exactly one for each conversation of the item. A missing result is an internal
/// error. If the gateway `reads_rubrics` for this reward, a rubric may be for another part than the one that is called.
pub(crate) fn convert_results(
    results: Vec<v1::Result>,
    item: &v1::Item,
    reads_rubrics: bool,
) -> Vec<Result<Score, ScoreFailure>> {
    let missing =
        || Err(ScoreFailure::new(v1::Status::Internal, "the gateway returned no result for this conversation"));

    results
        .into_iter()
        .map(convert_result)
        .map(|score| if reads_rubrics { score } else { check_criteria(score?, item) })
        .chain(std::iter::repeat_with(missing))
        .take(item.conversations())
        .collect()
}

/// Checks that the rubric of an item has been used.
fn check_criteria(score: Score, item: &v1::Item) -> Result<Score, ScoreFailure> {
    if !item.rubric.is_empty() && score.criteria.is_empty() {
        let message = "the gateway has ignored the rubric, because the model is not a judge";
        return Err(ScoreFailure::new(v1::Status::Invalid, message));
    }
    Ok(score)
}

fn convert_result(result: v1::Result) -> Result<Score, ScoreFailure> {
    match v1::Status::try_from(result.status) {
        Ok(v1::Status::Ok | v1::Status::Truncated) => convert_score(result),
        Ok(v1::Status::Unspecified) | Err(_) => {
            let message = format!("the gateway returned the unknown status {}", result.status);
            Err(ScoreFailure::new(v1::Status::Internal, message))
        }
        Ok(status) => Err(convert_failure(status, result)),
    }
}

fn convert_score(result: v1::Result) -> Result<Score, ScoreFailure> {
    let first_output = result.score.or(result.outputs.first().copied());
    let Some(score) = first_output.filter(|score| score.is_finite()) else {
        let message = "the gateway returned no finite score for this conversation";
        return Err(ScoreFailure::new(v1::Status::Internal, message));
    };

    let is_truncated = result.status() == v1::Status::Truncated;
    let is_fallback = result.substitute.is_some();
    Ok(Score {
        score,
        outputs: result.outputs,
        steps: result.steps,
        score_name: result.score_name,
        named_outputs: result.named_outputs,
        criteria: result.criteria,
        generated_tokens: result.generated_tokens,
        critiques: result.critiques,
        part_scores: result.part_scores,
        tokens: result.tokens,
        computed_tokens: result.computed_tokens,
        reused_tokens: result.reused_tokens,
        truncated_from: is_truncated.then_some(result.truncated_from),
        // the warnings about unread parts concern the scores of the model
        unread: if is_fallback { Vec::new() } else { result.unread },
        guesses: result.guesses,
        generation: result.generation,
        fingerprint: result.fingerprint,
        is_fallback,
        is_cached: result.cached,
    })
}

fn convert_failure(status: v1::Status, result: v1::Result) -> ScoreFailure {
    let problem = result.problem.unwrap_or_default();
    ScoreFailure {
        status,
        code: problem.code(),
        path: problem.path,
        message: problem.message,
        tokens: result.tokens,
        criteria: result.criteria,
        generated_tokens: result.generated_tokens,
        critiques: result.critiques,
        part_scores: result.part_scores,
        substitute: result.substitute,
        substitute_reason: Some(result.substitute_reason).filter(|reason| !reason.is_empty()),
        guesses: result.guesses,
    }
}

#[cfg(test)]
mod tests;
