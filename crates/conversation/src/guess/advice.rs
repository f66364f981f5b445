//! The advice for each [`Guess`](super::Guess): what Assay has done, and how a caller makes the reading certain.

// === prompts and whole texts ===

pub(super) const PROMPT_TEXT: &str = "a prompt that looks like turns is read as one user message: give messages, or \
    set policy_format to its template or to literal; if the model refuses system messages, also set system_message";
pub(super) const PROMPT_TOOLS: &str = "the tools in a rendered prompt are left out: give messages and tools, to a \
    model whose template reads them";
pub(super) const PROMPT_TURNS: &str = "a prompt is split into turns: give messages, or set policy_format, or better \
    name the policy (--policy)";
pub(super) const PROMPT_MARKUP: &str = "a message has a rendered prompt as its content, so the model reads it inside \
    a second template: give the rendered text as the prompt, or give its messages";
pub(super) const JSON_MESSAGES: &str = "a string is read as the JSON of messages: give a list, or set policy_format \
    to literal";
pub(super) const FOREIGN_TEMPLATE: &str = "a text has the markers of a template that the model does not know, so its \
    score means little: give messages, or add policy_format to the address";
pub(super) const NO_TEMPLATE: &str = "a text lacks the model's chat template, so its score means little: give a \
    prompt and a response (in a file, name them with --column), or add policy_format to the address";
pub(super) const ADDED_TEMPLATE: &str = "plain strings get the chat template, which is right only if TRL has trained \
    the model on messages: then give messages; if it was trained on strings, set encoder_input (--encoder-input) to joined";
pub(super) const TEMPLATE_FIT: &str = "the rollout is rewritten for the model's template, which lacks tool calls or \
    its order of roles: if the policy calls tools, add a verifier to the reward";

// === responses ===

pub(super) const RESPONSE_START: &str = "the response may start at another place: send the prompt apart, or add \
    ,turns to policy_format if it has several turns";
pub(super) const RESPONSE_TURNS: &str = "a response is split into turns: set policy_format, with ,turns only for \
    episodes";
pub(super) const RESPONSE_TEXT: &str = "a response that looks like turns or messages is read as one text: give \
    messages, or set policy_format";
pub(super) const RESPONSE_MARKUP: &str = "the model reads tags or markup of the policy as a part of an answer: decode \
    with special tokens, and ask for reasoning in <think> tags; episodes also need ,turns after the policy's name";
pub(super) const CONTROL_TOKEN: &str = "a response has a special token of the model, which acts as that token: set \
    strict_special_tokens";
pub(super) const END_TOKEN: &str = "an end token is removed from a response: give a message, or set policy_format";
pub(super) const REASONING: &str = "the reasoning is not one leading block with known tags: decode with special \
    tokens, and if the prompt opens the block, send it rendered; name the policy (--policy) for the tags";
pub(super) const OPEN_REASONING: &str = "the policy's template opens reasoning, so a text without the closing tag may \
    be an answer or unfinished reasoning: send the prompt rendered, and the response with its special tokens";
pub(super) const CALL_TEXT: &str = "a tool call or its result is read as text of the policy, and a length counts it: \
    give messages, with tool_calls and with each result in a message of its own";
pub(super) const SPLIT_LENGTH: &str = "a length leaves out turns that the policy may have forged in its text: give \
    episodes as messages";

// === judges ===

pub(super) const RUBRIC_LINES: &str = "each item of a rubric is a criterion: if they are levels of one scale, give an \
    object with text and levels; if not, give a list or set rubric_lines";
pub(super) const RUBRIC_WEIGHTS: &str = "a number in a criterion may be its weight or a fact: give an object with \
    text and weight, or set rubric_lines";
pub(super) const RUBRIC_LEVELS: &str = "a rubric with numbers is one criterion: if it is a scale, give an object with \
    text and levels; if not, set rubric_lines";
pub(super) const APPENDED_MARKER: &str = "a critique has not ended with the marker and a label, so the verdict is \
    read after an appended marker: if that is frequent, ask the judge to end with its verdict";
pub(super) const FORFEIT: &str = "comparisons without a verdict count as lost: if that is frequent, raise max_length \
    or max_tokens";
