//! Random episodes in which each text has a marker of its own, and the formats in which agents write them.

use fastrand::Rng;
use serde_json::{Value, json};

/// The meaning of a row.
#[derive(Default)]
pub(super) struct Episode {
    /// The last turn is the response.
    pub(super) turns: Vec<EpisodeTurn>,
    /// The description of the only tool.
    pub(super) tool: Option<String>,
    pub(super) criterion: Option<String>,
    /// Each marker, with the name of its part.
    pub(super) markers: Vec<(String, &'static str)>,
}

#[derive(Default)]
pub(super) struct EpisodeTurn {
    pub(super) role: &'static str,
    pub(super) text: String,
    reasoning: Option<String>,
    /// The name and the arguments of a tool call.
    call: Option<(String, Value)>,
}

/// Writes a turn as one or more messages.
pub(super) type MessageFormat = fn(&EpisodeTurn) -> Vec<Value>;

pub(super) const MESSAGE_FORMATS: [MessageFormat; 6] = [chat, responses, anthropic, sharegpt, swift, verifiers];

/// The texts around a marker, which stands for `#`. Templates trim and escape them.
const SENTENCES: [&str; 4] = ["#", "it is #.", "a \"#\" & <b>é</b>", "so:\n#"];

// === impl Episode ===

impl Episode {
    /// Generates an episode. Seed 0 gives only a prompt and a response. Tool calls, the forms of reasoning and rubrics
    /// take turns, so that a few seeds have them all. The rest is random.
    pub(super) fn generate(seed: u64) -> Self {
        let mut random = Rng::with_seed(seed);
        let mut sometimes = || random.u64(..8) < seed.min(4);
        let mut episode = Self::default();

        if sometimes() {
            episode.add_turn("system", "system");
        }
        if sometimes() {
            episode.add_turn("user", "other_turns");
            let turn = episode.assistant_turn(Some("other_turns"), sometimes().then_some("earlier_reasoning"));
            episode.turns.push(turn);
        }
        episode.add_turn("user", "prompt");

        if seed % 5 >= 3 {
            let text = sometimes().then_some("text_beside_tool_calls");
            let turn = episode.assistant_turn(text, sometimes().then_some("earlier_reasoning"));
            let call = (episode.marker("tool_calls"), json!({"q": episode.sentence("tool_calls")}));
            episode.turns.push(EpisodeTurn { call: Some(call), ..turn });
            episode.add_turn("tool", "tool_results");
            episode.tool = sometimes().then(|| episode.sentence("tools"));
        }

        let reasons = seed % 4 >= 2;
        let is_cut_off = seed % 8 >= 6;
        let mut response = episode.assistant_turn((!is_cut_off).then_some("response"), reasons.then_some("reasoning"));
        if seed % 4 == 3
            && let Some(reasoning) = response.reasoning.take()
        {
            response.text = format!("<think>{reasoning}</think>{}", response.text);
        }
        episode.turns.push(response);

        episode.criterion = (seed % 3 == 1).then(|| episode.marker("rubric"));
        episode
    }

    fn add_turn(&mut self, role: &'static str, part: &'static str) {
        let text = self.sentence(part);
        self.turns.push(EpisodeTurn { role, text, ..EpisodeTurn::default() });
    }

    /// Returns a turn whose text and reasoning, if it has them, belong to these parts.
    fn assistant_turn(&mut self, text: Option<&'static str>, reasoning: Option<&'static str>) -> EpisodeTurn {
        EpisodeTurn {
            role: "assistant",
            text: text.map(|part| self.sentence(part)).unwrap_or_default(),
            reasoning: reasoning.map(|part| self.sentence(part)),
            call: None,
        }
    }

    fn sentence(&mut self, part: &'static str) -> String {
        SENTENCES[self.markers.len() % SENTENCES.len()].replace('#', &self.marker(part))
    }

    /// Returns a new marker, of digits that all golden vocabularies have.
    fn marker(&mut self, part: &'static str) -> String {
        let marker = format!("9{:04b}9", self.markers.len());
        self.markers.push((marker.clone(), part));
        marker
    }

    pub(super) fn messages(&self, format: MessageFormat) -> Vec<Value> {
        self.turns.iter().flat_map(format).collect()
    }

    pub(super) fn tools(&self) -> Option<Value> {
        let function = json!({"name": "find", "description": self.tool.as_ref()?, "parameters": {"type": "object"}});
        Some(json!([{"type": "function", "function": function}]))
    }
}

// === impl EpisodeTurn ===

impl EpisodeTurn {
    /// True if it has only text, and is not a tool's.
    pub(super) fn is_plain(&self) -> bool {
        self.reasoning.is_none() && self.call.is_none() && self.role != "tool"
    }
}

// === formats ===

/// OpenAI's chat completions.
pub(super) fn chat(turn: &EpisodeTurn) -> Vec<Value> {
    let content = Some(&turn.text).filter(|text| !text.is_empty());
    let mut message = json!({"role": turn.role, "content": content, "reasoning_content": turn.reasoning});
    if let Some((name, arguments)) = &turn.call {
        let function = json!({"name": name, "arguments": arguments.to_string()});
        message["tool_calls"] = json!([{"id": "c", "type": "function", "function": function}]);
    }
    vec![message]
}

/// The items of OpenAI's Responses API.
fn responses(turn: &EpisodeTurn) -> Vec<Value> {
    if turn.role == "tool" {
        return vec![json!({"type": "function_call_output", "call_id": "c", "output": turn.text})];
    }

    let mut items = Vec::new();
    if let Some(text) = &turn.reasoning {
        items.push(json!({"type": "reasoning", "summary": [], "content": [{"type": "reasoning_text", "text": text}]}));
    }
    if !turn.text.is_empty() {
        let kind = if turn.role == "assistant" { "output_text" } else { "input_text" };
        items.push(json!({"type": "message", "role": turn.role, "content": [{"type": kind, "text": turn.text}]}));
    }
    if let Some((name, arguments)) = &turn.call {
        items.push(json!({"type": "function_call", "call_id": "c", "name": name, "arguments": arguments.to_string()}));
    }
    items
}

fn anthropic(turn: &EpisodeTurn) -> Vec<Value> {
    if turn.role == "tool" {
        let result = json!({"type": "tool_result", "tool_use_id": "c", "content": turn.text});
        return vec![json!({"role": "user", "content": [result]})];
    }

    let mut blocks = Vec::new();
    if let Some(text) = &turn.reasoning {
        blocks.push(json!({"type": "thinking", "thinking": text, "signature": "s"}));
    }
    if !turn.text.is_empty() {
        blocks.push(json!({"type": "text", "text": turn.text}));
    }
    if let Some((name, arguments)) = &turn.call {
        blocks.push(json!({"type": "tool_use", "id": "c", "name": name, "input": arguments}));
    }
    vec![json!({"role": turn.role, "content": blocks})]
}

fn sharegpt(turn: &EpisodeTurn) -> Vec<Value> {
    let rename = |message: Value| {
        let speaker = match message["role"].as_str().unwrap() {
            "user" => "human",
            "assistant" => "gpt",
            "tool_call" => "function_call",
            "tool_response" => "observation",
            other => other,
        };
        json!({"from": speaker, "value": message["content"], "reasoning_content": message["reasoning_content"]})
    };
    swift(turn).into_iter().map(rename).collect()
}

/// ms-swift, in which a tool call is a message.
fn swift(turn: &EpisodeTurn) -> Vec<Value> {
    let role = if turn.role == "tool" { "tool_response" } else { turn.role };

    let mut messages = Vec::new();
    if !turn.text.is_empty() || turn.reasoning.is_some() {
        messages.push(json!({"role": role, "content": turn.text, "reasoning_content": turn.reasoning}));
    }
    if let Some((name, arguments)) = &turn.call {
        let call = json!({"name": name, "arguments": arguments});
        messages.push(json!({"role": "tool_call", "content": call.to_string()}));
    }
    messages
}

/// verifiers, whose tool calls are flat.
fn verifiers(turn: &EpisodeTurn) -> Vec<Value> {
    let mut messages = chat(turn);
    if let Some((name, arguments)) = &turn.call {
        messages[0]["tool_calls"] = json!([{"id": "c", "name": name, "arguments": arguments.to_string()}]);
    }
    messages
}
