//! Learns the text before the first question.

use conversation::Role::{System, User};
use conversation::{Pattern, Piece, PromptForm, PromptTools, TOOLS};
use serde_json::{Value, json};

use crate::probe::{NOTATION_GAP, Probe, Prober, QUESTION, SYSTEM, SYSTEM_GAP, TOOLS_GAP, to_pattern};

const TOOL_NAMES: [&str; 3] = ["qzfirst", "qzsecond", "qzother"];

/// Returns the heads for these variables: with and without a system message, and with and without tools.
pub(crate) fn learn(prober: &Prober<'_>, form: &PromptForm, variables: &Probe) -> Vec<Pattern> {
    let mut heads = Vec::new();
    for turns in [&[(User, QUESTION)][..], &[(System, SYSTEM), (User, QUESTION)]] {
        let probe = variables.with_turns(turns);
        for head in [render_head(prober, &probe), render_head_with_tools(prober, &probe)].into_iter().flatten() {
            // a system text that is only joined to the question cannot be told from its first paragraph
            if !head.trim_end().ends_with(SYSTEM_GAP) {
                heads.push(to_pattern(form.strip_start(&head)));
            }
        }
    }
    heads
}

fn render_head(prober: &Prober<'_>, probe: &Probe) -> Option<String> {
    Some(prober.render_with_gaps(probe)?.split_once(QUESTION)?.0.replace(SYSTEM, SYSTEM_GAP))
}

fn render_head_with_tools(prober: &Prober<'_>, probe: &Probe) -> Option<String> {
    let [first, second, other] = TOOL_NAMES;
    let parameters =
        json!({"type": "object", "properties": {"a": {"type": "string", "description": "b"}}, "required": ["a"]});
    let head = render_head(prober, &probe.with(TOOLS, json!([tool(first, &parameters), tool(second, &parameters)])))?;
    if !head.contains(first) {
        return None;
    }
    if let Some(head) = replace_json(&head, &parameters).filter(|head| !head.contains(first)) {
        return Some(head);
    }

    // the notation is all that differs for another tool, and the rest of that line
    let other =
        render_head(prober, &probe.with(TOOLS, json!([tool(other, &json!({"type": "object", "properties": {}}))])))?;
    let start = prober.markup.common_start(&head, &other);
    let end = prober.markup.common_end(&head[start.len()..], &other[start.len()..]);
    let next_lines = end.find('\n').map(|position| &end[position..]).filter(|lines| !lines.trim().is_empty());

    let candidates = next_lines.into_iter().chain([end]);
    candidates
        .map(|end| [start, NOTATION_GAP, end].concat())
        .find(|with_gap| with_gap.contains(SYSTEM_GAP) == head.contains(SYSTEM_GAP))
}

fn tool(name: &str, parameters: &Value) -> Value {
    json!({"type": "function", "function": {"name": name, "description": name, "parameters": parameters}})
}

/// Replaces the JSON of two tools with these parameters by a gap.
fn replace_json(head: &str, parameters: &Value) -> Option<String> {
    head.match_indices('{').find_map(|(start, _)| {
        let found = Pattern(vec![Piece::Tools]).match_start(&head[start..])?;
        let PromptTools::Json(tools) = found.tools else { return None };
        let [_, last] = &tools[..] else { return None };
        // a template that sorts the keys has lost their order, which a model reads
        let [written, given] = [&last.get("function").unwrap_or(last)["parameters"], parameters].map(Value::to_string);
        (written == given).then(|| [&head[..start], TOOLS_GAP, found.rest].concat())
    })
}
