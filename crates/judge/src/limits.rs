//! The limits on rubrics and items. All but the last are checked before anything is rendered.

/// Maximum number of criteria of a rubric.
pub const MAX_CRITERIA: usize = 256;

/// Maximum size of a criterion in bytes, with its name, options and labels.
pub const MAX_CRITERION_BYTES: usize = 32 << 10;

/// Maximum number of columns of a row that a judge reads, beside the conversations and the rubric.
pub const MAX_COLUMNS: usize = 32;

/// Maximum size of a label in bytes.
pub const MAX_LABEL_BYTES: usize = 64;

/// Maximum size of a rubric's JSON, and of a judge's file, in bytes.
pub const MAX_RUBRIC_BYTES: usize = 1 << 20;

/// Maximum magnitude of a weight or of an option's value. Its reciprocal is the least of a weight other than 0. Both keep every
/// reward finite.
pub const MAX_MAGNITUDE: f64 = 1e9;

/// Maximum number of responses that a pair criterion compares.
pub const MAX_COMPARED_RESPONSES: usize = 32;

/// The same if each is compared only with its neighbours in a circle.
pub const MAX_CIRCLE_RESPONSES: usize = 256;

/// Maximum number of tokens that a judge may write for a question.
pub const MAX_CRITIQUE_TOKENS: usize = 65_536;

/// Maximum number of questions of an item.
pub const MAX_QUESTIONS: usize = 16_384;

/// Maximum number of probabilities in the verdicts of an item.
pub const MAX_PROBABILITIES: usize = 131_072;

/// Maximum memory of the questions of an item, in bytes.
pub const MAX_QUESTIONS_BYTES: usize = 128 << 20;
