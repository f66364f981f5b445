//! The columns that `assay score` writes, and the ways to tell them from columns of the input with the same names.

/// The kinds of result columns.
#[derive(Debug, Clone, Copy)]
pub enum ResultColumn {
    /// Every scored row has it. Data sets have these names too, but not all of them together.
    Main,
    /// Its name tells it from a column of the input.
    Named,
    /// Only some models write it, and data sets have its name too. The function recognizes its JSON.
    Shaped(fn(&str) -> bool),
    /// It has one value for the row, and none for each conversation.
    OfRow,
    /// Later commands treat it as a column of the input.
    Kept,
}

/// The result that names the columns from which the reward reads numbers. It is a text with commas, which every format
/// and program keeps as it is.
pub const REWARD_NUMBERS: &str = "reward_numbers";

impl ResultColumn {
    /// All columns, by name.
    pub const ALL: [(&str, Self); 17] = [
        ("scores", Self::Main),
        ("tokens", Self::Main),
        ("status", Self::Main),
        ("errors", Self::Named),
        ("unread", Self::Named),
        ("guesses", Self::Named),
        ("named_outputs", Self::Named),
        ("part_scores", Self::Named),
        ("substitutes", Self::Named),
        ("substitute_reasons", Self::Named),
        ("criteria", Self::Shaped(|json| json.contains("label_mass"))),
        ("critiques", Self::Shaped(|json| json.contains("\"criterion"))),
        ("steps", Self::Shaped(|json| json.starts_with('[') && !json.contains('"'))),
        ("score_name", Self::OfRow),
        (REWARD_NUMBERS, Self::OfRow),
        ("id", Self::Kept),
        ("features", Self::Kept),
    ];

    /// Returns the kind of the result with this name, which is without the number of a conversation.
    pub fn find(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|(known, _)| *known == name).map(|(_, kind)| kind)
    }
}

/// Returns true if the header of a table has results.
pub(crate) fn has_results(has_column: impl Fn(&str) -> bool) -> bool {
    let has = |name: &str| has_column(name) || has_column(&format!("{name}_1"));
    has("scores") || (has("tokens") && has("status"))
}
