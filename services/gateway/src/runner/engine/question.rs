//! Asks an engine one question. A reward model is asked for its score. A judge is asked for its critique if it reasons,
//! and then for the probabilities of the labels.

use std::sync::Arc;

use dispatch::Critique;
use dispatch::engine::Question;
use engine_client::{Completion, Engine, Error};
use judge::{CritiqueRule, FinishedCritique, NoVerdict, VerdictPlace};
use prompt::Encoder;
use protocol::{MAX_LABELS, Outputs, Readout, ReadoutKind};
use tokio::task::spawn_blocking;

/// The answer to a question.
pub(super) struct Reply {
    /// The score, or the values of the labels; empty if the critique has no verdict.
    pub(super) outputs: Outputs,
    pub(super) critique: Option<Box<Critique>>,
}

/// A critique that has been searched for its verdict.
struct ReadCritique {
    critique: Critique,
    /// The place of its verdict, if it has one.
    place: Option<VerdictPlace>,
}

pub(super) async fn ask(
    engine: Engine,
    question: Question,
    critique_rule: Option<Arc<CritiqueRule>>,
    encoder: Arc<Encoder>,
) -> Result<Reply, Error> {
    let mut ids = [question.prefix, question.tail].concat();
    let Readout { kind, labels, .. } = question.readout;
    if kind == ReadoutKind::Score {
        let score = engine.read_score(&ids).await?;
        return Ok(Reply { outputs: Outputs { score, others: Box::default() }, critique: None });
    }
    let Some(critique_rule) = critique_rule else {
        return Ok(Reply { outputs: to_outputs(engine.read_labels(&ids, &labels).await?), critique: None });
    };

    let completion = engine.generate(&ids, critique_rule.max_tokens).await?;
    let question = ids.clone();
    let read = spawn_blocking(move || read_critique(&critique_rule, &encoder, &question, &completion, &labels)).await;
    let Ok(Some(ReadCritique { critique, place })) = read else {
        return Err(Error::Malformed("the model's tokenizer cannot decode its tokens".to_owned()));
    };

    let critique = Some(Box::new(critique));
    let Some(place) = place else { return Ok(Reply { outputs: Outputs::default(), critique }) };
    ids.extend(place.ids);
    Ok(Reply { outputs: to_outputs(engine.read_labels(&ids, &place.labels).await?), critique })
}

/// Returns None if the ids are not those of the tokenizer.
fn read_critique(
    critique_rule: &CritiqueRule,
    encoder: &Encoder,
    question: &[u32],
    completion: &Completion,
    labels: &[u32],
) -> Option<ReadCritique> {
    // the last token of a finished critique ends the turn
    let (_, before_end) = completion.ids.split_last()?;
    let ids = if completion.is_finished { before_end } else { &completion.ids };
    let text = encoder.decode(ids)?;

    let place = if completion.is_finished {
        critique_rule.find_verdict(encoder, FinishedCritique { question, ids, text: &text }, labels)
    } else {
        Err(NoVerdict::Unfinished(critique_rule.max_tokens))
    };
    let critique = Critique {
        text: critique_rule.kept_text(&text),
        tokens: u32::try_from(completion.ids.len()).ok()?,
        defect: place.as_ref().err().map(NoVerdict::to_string),
        has_appended_marker: place.as_ref().is_ok_and(|place| place.is_appended),
    };
    Some(ReadCritique { critique, place: place.ok() })
}

/// Gives log-probabilities the form of a replica's outputs. They are logits whose normalizer is 0.
fn to_outputs(mut values: Vec<f32>) -> Outputs {
    values.resize(MAX_LABELS + 1, 0.0);
    Outputs { score: values[0], others: values[1..].into() }
}
