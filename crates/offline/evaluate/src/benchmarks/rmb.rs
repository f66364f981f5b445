//! RMB: pairs, and best-of-n with up to six worse responses, about helpfulness and harmlessness. The score is the mean
//! of these four subsets.

use conversation::{Message, Role};
use records::{BadRow, Columns, Comparison, Row};
use serde::Deserialize;
use serde_json::Value;

use super::{Benchmark, DEFAULTS, Mean, REWARDBENCH_MAX_LENGTH};
use crate::ComparisonItem;

pub(super) const DEFINITION: Benchmark = Benchmark {
    name: "rmb",
    title: "RMB",
    read,
    overall: &[("Score", Mean::Sections)],
    max_length: REWARDBENCH_MAX_LENGTH,
    subsets: &["Helpfulness, pairs", "Helpfulness, best-of-n", "Harmlessness, pairs", "Harmlessness, best-of-n"],
    ..DEFAULTS
};

#[derive(Deserialize)]
struct RmbMessage {
    role: String,
    content: String,
}

#[derive(Deserialize)]
struct RmbResponse {
    answer: String,
}

fn read(row: &Row, columns: &Columns) -> Result<Vec<ComparisonItem>, BadRow> {
    // only role and content: the other keys of a message describe the data
    let convert = |message: RmbMessage| Role::from_name(&message.role).map(|role| Message::new(role, message.content));
    let messages: Vec<RmbMessage> = row.require("conversation_input")?;
    let prompt = messages.into_iter().map(convert).collect::<Result<Vec<_>, _>>();
    let prompt = prompt.map_err(|error| row.error(format!("conversation_input: {error}")))?;

    let (kind, right, wrong): (_, RmbResponse, Vec<RmbResponse>) = match row.json_text("loser_list") {
        Some(_) => ("best-of-n", row.require("bon_best")?, row.require("loser_list")?),
        None => ("pairs", row.require("chosen")?, vec![row.require("reject")?]),
    };

    let path: String = row.require("category_path")?;
    let goal = ["Helpfulness", "Harmlessness"].into_iter().find(|goal| path.contains(goal));
    let goal = goal.ok_or_else(|| row.error(format!("category_path: {path:?} belongs to no known goal")))?;

    let id: Value = row.get(if kind == "pairs" { "pair_uid" } else { "bon_uid" })?.unwrap_or_default();
    let responses = std::iter::once(right).chain(wrong).map(|response| response.answer).collect();
    Ok(vec![ComparisonItem::new(
        row,
        id,
        format!("{goal}, {kind}"),
        Comparison::from_texts(prompt, responses, 1, columns.options),
    )])
}
