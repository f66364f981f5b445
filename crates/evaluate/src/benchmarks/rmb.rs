//! RMB: pairs, and best-of-n with up to six worse responses, about helpfulness and harmlessness. The score is the mean
//! of these four subsets.

use prompt::{Message, Role};
use records::{BadRow, Columns, Comparison, Row};
use serde::Deserialize;
use serde_json::Value;

use super::{Benchmark, Mean, OFFICIAL, PLAIN};
use crate::ComparisonItem;

pub(super) const DEFINITION: Benchmark =
    Benchmark { name: "rmb", title: "RMB", read, overall: &[("Score", Mean::Sections)], max_length: OFFICIAL, ..PLAIN };

#[derive(Deserialize)]
struct RmbMessage {
    role: String,
    content: String,
}

#[derive(Deserialize)]
struct RmbResponse {
    answer: String,
}

fn read(row: &Row, _: &Columns) -> Result<Vec<ComparisonItem>, BadRow> {
    // only role and content: the other keys of a message describe the data
    let turn = |turn: RmbMessage| Role::named(&turn.role).map(|role| Message::new(role, turn.content));
    let turns = row.need::<Vec<RmbMessage>>("conversation_input")?.into_iter().map(turn).collect::<Result<Vec<_>, _>>();
    let prompt = turns.map_err(|fault| row.bad(format!("conversation_input: {fault}")))?;
    let (kind, right, wrong): (_, RmbResponse, Vec<RmbResponse>) = match row.written("loser_list") {
        Some(_) => ("best-of-n", row.need("bon_best")?, row.need("loser_list")?),
        None => ("pairs", row.need("chosen")?, vec![row.need("reject")?]),
    };
    let path: String = row.need("category_path")?;
    let goal = ["Helpfulness", "Harmlessness"].into_iter().find(|goal| path.contains(goal));
    let goal = goal.ok_or_else(|| row.bad(format!("category_path: {path:?} belongs to no known goal")))?;
    let id: Value = row.get(if kind == "pairs" { "pair_uid" } else { "bon_uid" })?.unwrap_or_default();
    let responses = std::iter::once(right).chain(wrong).map(|answer| answer.answer).collect();
    Ok(vec![ComparisonItem::new(row, id, format!("{goal}, {kind}"), Comparison::texts(prompt, responses, 1))])
}
