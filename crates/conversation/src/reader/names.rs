//! The names that formats give to columns, roles and blocks. Another name for a known thing is one entry here.

pub(super) use crate::input::TOOL_CALLS;
use crate::{Role, TextKind};

// === columns ===

/// The names of the columns that hold conversations. A caller who names one of them selects the form of the rows.
pub const COLUMN_NAMES: [&str; 10] = [
    "messages", "prompt", "responses", "response", "completion", "chosen", "rejected", "text", "input_ids",
    "step_positions",
];

/// The names of the columns that are read beside any of those, because the score would be another without them.
pub const OPTIONAL_COLUMNS: [&str; 8] =
    ["tools", "documents", "chat_template_kwargs", RUBRIC_FIELD, "weight", "system", "history", PROMPT_END];

/// The name of the column with the criteria for a judge.
pub const RUBRIC_FIELD: &str = "rubric";

/// The name of the column with the type of each token id.
pub(super) const TOKEN_TYPES: &str = "token_type_ids";

/// Columns that are a conversation, or the start of one.
pub(super) const KIND_COLUMNS: [&str; 4] = ["messages", "prompt", "text", "input_ids"];
/// Columns with the responses to a prompt. The first one with a value is read.
pub(super) const RESPONSE_COLUMNS: [&str; 3] = ["responses", "response", "completion"];
/// Columns with the second texts of pairs, which are read in the place of responses.
pub(super) const DOCUMENT_COLUMNS: [&str; 3] = ["document", "documents", "text_pair"];
/// Columns in which trainers keep the other fields of a data set, and so its rubric.
pub(super) const RUBRIC_HOLDERS: [&str; 8] =
    ["metadata", "extra_info", "info", "verifier_metadata", "prompt_metadata", "reward_model", "label", "ground_truth"];

/// A column that the reader knows.
pub(super) struct KnownColumn {
    /// Its standard name, and then its aliases in order of precedence. Letter case does not count.
    pub(super) names: &'static [&'static str],
    /// The part that is unread if the conversations lack the text of the column.
    pub(super) part: Option<TextKind>,
}

const KNOWN_COLUMNS: &[KnownColumn] = &[
    KnownColumn { names: &["messages", "conversations", "conversation", "traj"], part: Some(TextKind::OtherTurns) },
    KnownColumn { names: &["prompt"], part: Some(TextKind::SecondText) },
    KnownColumn { names: &["responses"], part: Some(TextKind::SecondText) },
    KnownColumn { names: &["response"], part: Some(TextKind::SecondText) },
    KnownColumn { names: &["completion"], part: Some(TextKind::SecondText) },
    KnownColumn { names: &["chosen", "chosen_messages"], part: Some(TextKind::SecondText) },
    KnownColumn { names: &["rejected", "rejected_messages", "rejected_response"], part: Some(TextKind::SecondText) },
    KnownColumn { names: &["text"], part: None },
    KnownColumn { names: &["input_ids"], part: None },
    KnownColumn { names: &["attention_mask"], part: None },
    KnownColumn { names: &["token_type_ids"], part: None },
    KnownColumn { names: &["step_positions"], part: None },
    KnownColumn { names: &["system", "system_prompt"], part: Some(TextKind::System) },
    KnownColumn { names: &["history"], part: Some(TextKind::OtherTurns) },
    KnownColumn { names: &["tools", "tool_defs", "oai_tools"], part: None },
    KnownColumn { names: &["documents"], part: None },
    KnownColumn { names: &["chat_template_kwargs"], part: None },
    KnownColumn {
        names: &[
            RUBRIC_FIELD, "rubrics", "rubric_json", "score_rubric", "criteria", "checklist", "criterions",
            "rubric_list", "rubric_items", "grading_rubric", "scoring_rubric", "rubric_text", "decomposed_questions",
        ],
        part: None,
    },
    KnownColumn {
        names: &[
            "weight", "weights", "points", "dimension_weight", "dimension_weights", "category_weights",
            "rubric_weights", "criteria_weights",
        ],
        part: None,
    },
    // these have no certain place in a conversation, unless a layout gives them one
    KnownColumn { names: &["text_pair"], part: Some(TextKind::SecondText) },
    KnownColumn { names: &["input"], part: Some(TextKind::SecondText) },
    KnownColumn { names: &["query"], part: Some(TextKind::SecondText) },
    KnownColumn { names: &["context"], part: Some(TextKind::SecondText) },
    KnownColumn { names: &["instruction"], part: Some(TextKind::SecondText) },
    KnownColumn { names: &["output", "generation"], part: Some(TextKind::SecondText) },
    KnownColumn { names: &["instructions"], part: Some(TextKind::System) },
    KnownColumn { names: &["chat_history", "conversation_history"], part: Some(TextKind::OtherTurns) },
    KnownColumn { names: &["reasoning_content", "reasoning", "thinking"], part: Some(TextKind::Reasoning) },
    KnownColumn { names: &["tool_calls"], part: Some(TextKind::ToolCalls) },
    KnownColumn { names: &["functions"], part: Some(TextKind::Tools) },
    KnownColumn {
        names: &[
            "requirements", "score1_description", "orig_criteria", "evaluation_criteria", "grading_criteria",
            "criterion",
        ],
        part: Some(TextKind::Rubric),
    },
    KnownColumn { names: &["images", "image", "videos", "audios"], part: Some(TextKind::Media) },
];

/// Returns the entry for a column, and the position of its name there.
pub(super) fn known_column(column: &str) -> Option<(&'static KnownColumn, usize)> {
    for known in KNOWN_COLUMNS {
        if let Some(position) = known.names.iter().position(|name| name.eq_ignore_ascii_case(column)) {
            return Some((known, position));
        }
    }
    None
}

/// Returns the standard name of a column that the reader knows, as `rubric` for `Criteria`.
pub fn standard_name(column: &str) -> Option<&'static str> {
    known_column(column).map(|(known, _)| known.names[0])
}

// === layouts ===

/// A format whose columns have their meaning only together: `input` alone may be a prompt, or a part of one.
pub(super) struct RowLayout {
    /// The columns that identify it, each with the start of its JSON text.
    pub(super) signs: &'static [(&'static str, &'static str)],
    /// Pairs of a name and its column.
    pub(super) columns: &'static [(&'static str, &'static str)],
}

/// The name of a column whose text continues the prompt on a new line.
pub(super) const PROMPT_END: &str = "prompt_end";
/// The name of a column with the output items of the Responses API.
pub(super) const OUTPUT_ITEMS: &str = "output_items";

const ANY: &str = "";
const STRING: &str = "\"";
const LIST: &str = "[";
const OBJECT: &str = "{";

/// A rollout of NeMo Gym. Its other columns belong to the task, whatever their names are.
pub(super) const NEMO_GYM: RowLayout = RowLayout {
    signs: &[("responses_create_params", OBJECT), ("response", OBJECT)],
    columns: &[
        ("prompt", "responses_create_params.input"),
        (OUTPUT_ITEMS, "response.output"),
        ("instructions", "responses_create_params.instructions"),
        ("tools", "responses_create_params.tools"),
        // tools that only the response lists may not have been shown to the policy
        ("functions", "response.tools"),
    ],
};

/// The layouts of rows without a conversation under the standard names. The first that fits is used.
pub(super) const LAYOUTS: &[RowLayout] = &[
    // the rollouts that verl dumps
    RowLayout {
        signs: &[("input", ANY), ("output", ANY), ("score", ANY), ("step", ANY)],
        columns: &[("prompt", "input"), ("response", "output")],
    },
    // Alpaca
    RowLayout {
        signs: &[("instruction", STRING), ("chosen", STRING)],
        columns: &[("prompt", "instruction"), (PROMPT_END, "input")],
    },
    RowLayout {
        signs: &[("instruction", STRING), ("output", ANY)],
        columns: &[("prompt", "instruction"), (PROMPT_END, "input"), ("response", "output")],
    },
    // OpenAI's Responses API
    RowLayout { signs: &[("input", ANY), ("output", LIST)], columns: &[("prompt", "input"), (OUTPUT_ITEMS, "output")] },
    // ms-swift
    RowLayout { signs: &[("query", STRING), ("response", STRING)], columns: &[("prompt", "query")] },
    // Dolly
    RowLayout {
        signs: &[("instruction", STRING), ("context", ANY), ("response", STRING)],
        columns: &[("prompt", "instruction"), (PROMPT_END, "context")],
    },
    // Magpie
    RowLayout {
        signs: &[("instruction", STRING), ("response", STRING)],
        columns: &[("prompt", "instruction"), (PROMPT_END, "input")],
    },
    // the tokenizers and pipelines of transformers
    RowLayout {
        signs: &[("text", STRING), ("text_pair", STRING)],
        columns: &[("prompt", "text"), ("response", "text_pair")],
    },
];

/// The layouts of rerankers. Beside any other part of a conversation, documents are its context.
pub(super) const RANKING_LAYOUTS: &[RowLayout] = &[
    RowLayout {
        signs: &[("query", STRING), ("document", STRING)],
        columns: &[("prompt", "query"), ("response", "document")],
    },
    RowLayout {
        signs: &[("query", STRING), ("documents", LIST)],
        columns: &[("prompt", "query"), ("responses", "documents")],
    },
];

// === messages ===

/// ShareGPT's names for the fields of a message, with the standard ones.
pub(super) const FIELD_ALIASES: [(&str, &str); 2] = [("from", "role"), ("value", "content")];
/// The field in which LangChain keeps the calls and the reasoning of a message.
pub(super) const NESTED_FIELDS: &str = "additional_kwargs";
/// Roles whose content is the JSON of the assistant's tool calls.
pub(super) const CALL_ROLES: [&str; 2] = ["tool_call", "function_call"];
/// Fields of a message with its tool calls.
pub(super) const CALL_FIELDS: [&str; 2] = [TOOL_CALLS, "function_call"];
/// The fields with calls that a template gets. The reader leaves the last two to the few templates that know them.
pub(crate) const TEMPLATE_CALL_FIELDS: [&str; 3] = [TOOL_CALLS, "function_calls", "toolCalls"];
/// The roles of a reranker's pair. Without a query before it, a document is context, and no response.
pub const PAIR_ROLES: [&str; 2] = ["query", "document"];
/// Columns with a meaning in rows for training, beside those of the reader. Trainers add `margin` to their loss.
pub const TRAINING_COLUMNS: [&str; 4] = ["score", "score_chosen", "score_rejected", "margin"];
/// Fields of a message with its reasoning as a list of blocks.
pub(super) const REASONING_BLOCK_FIELDS: [&str; 2] = ["thinking_blocks", "reasoning_details"];
/// Fields that servers and trainers add to a message, and that hold none of its text.
pub(super) const BOOKKEEPING_FIELDS: [&str; 12] = [
    "type", "id", "status", "annotations", "finish_reason", "provider_state", "loss", "loss_scale", "loss_weight",
    "prompt_token_ids", "generation_token_ids", "generation_log_probs",
];

/// Fields of a message or a block with the sources that its text cites.
pub(super) const CITATION_FIELDS: [&str; 2] = ["citations", "annotations"];

/// Fields that describe or route a message.
const ANNOTATION_FIELDS: [&str; 20] = [
    "role", "from", "name", "tool_name", "model", "model_name", "provider", "timestamp", "created", "uuid", "language",
    "lang", "stop_reason", "cache_control", "signature", "logprobs", "usage", "channel", "recipient", "phase",
];

/// True for a field of a message that holds none of its text.
pub(crate) fn is_annotation(field: &str) -> bool {
    BOOKKEEPING_FIELDS.contains(&field) && !CITATION_FIELDS.contains(&field)
        || ANNOTATION_FIELDS.contains(&field)
        || ["_id", "_ids", "Id", "_at", "_metadata"].iter().any(|suffix| field.ends_with(suffix))
}

/// Returns the role for a name that is not its standard one.
pub(super) fn role_alias(name: &str) -> Option<Role> {
    Some(match name {
        "human" | "query" => Role::User,
        "gpt" | "chatgpt" => Role::Assistant,
        "observation" | "tool_response" | "function_response" | "function" | "ipython" => Role::Tool,
        _ => return None,
    })
}

// === blocks ===

/// The meaning of a block's `type`.
#[derive(Clone, Copy)]
pub(super) enum BlockKind {
    Text,
    Reasoning,
    Call,
    ToolResult,
    /// The result of a tool that Anthropic's server has run.
    ServerResult,
}

pub(super) fn block_kind(name: &str) -> Option<BlockKind> {
    Some(match name {
        "text" | "input_text" | "output_text" | "refusal" | "summary_text" | "reasoning_text" => BlockKind::Text,
        "reasoning" | "thinking" | "redacted_thinking" => BlockKind::Reasoning,
        "reasoning.text" | "reasoning.summary" | "reasoning.encrypted" => BlockKind::Reasoning,
        "function_call" | "custom_tool_call" | "tool_call" | "tool_use" | "mcp_tool_use" => BlockKind::Call,
        "function_call_output" | "custom_tool_call_output" | "tool_result" | "mcp_tool_result" => BlockKind::ToolResult,
        "server_tool_use" => BlockKind::Call,
        "web_search_tool_result" | "code_execution_tool_result" | "bash_code_execution_tool_result" => {
            BlockKind::ServerResult
        }
        _ => return None,
    })
}

/// Items of the Responses API that hold both a call and its result, because OpenAI's server has run the tool.
pub(super) const SERVER_CALLS: [&str; 5] =
    ["mcp_list_tools", "mcp_call", "web_search_call", "file_search_call", "code_interpreter_call"];
/// The fields with the result of such an item.
pub(super) const SERVER_RESULT_KEYS: [&str; 5] = ["output", "outputs", "results", "tools", "error"];

// The fields of blocks, calls and tools, each in order of precedence.
pub(super) const TEXT_KEYS: [&str; 3] = ["text", "value", "refusal"];
pub(super) const REASONING_KEYS: [&str; 6] = ["content", "thinking", "reasoning", "text", "value", "summary"];
pub(super) const ENCRYPTED_KEYS: [&str; 2] = ["encrypted_content", "data"];
pub(super) const RESULT_KEYS: [&str; 5] = ["output", "content", "result", "value", "text"];
pub(crate) const CALL_ID_KEYS: [&str; 4] = ["call_id", "tool_use_id", "tool_call_id", "id"];
pub(super) const ARGUMENT_KEYS: [&str; 4] = ["arguments", "input", "args", "parameters"];
pub(super) const SCHEMA_KEYS: [&str; 3] = ["parameters", "input_schema", "inputSchema"];
/// Fields of a call or a tool that steer the policy's server, and are not a part of its prompt.
pub(crate) const SERVER_KEYS: [&str; 7] = ["type", "id", "status", "index", "strict", "cache_control", "caller"];

#[cfg(test)]
mod tests;
