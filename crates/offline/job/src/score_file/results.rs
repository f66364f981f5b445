//! Finds the results in a row that also has the columns of its input, and that other programs may have saved again.
//!
//! A result has an entry for each conversation: in a list, in numbered columns, or alone. The letter case of its name
//! does not count. A table has numbers as text, and pandas writes lists into it in Python's notation.

use conversation::{Guess, Guesses, JsonRow, Named as _, Record as _, StoredResult, split_elements};
use proto::v1::Status;
use records::{BadRow, REWARD_NUMBERS, ResultColumn, Row};
use reward::{MISSING_ENTRIES, parse_number, split_numbers};

/// The results in a row.
#[derive(Debug, Clone, Copy)]
pub struct RowResults<'a> {
    row: &'a Row,
    /// The number of conversations, if each has its own columns: `scores_1`, `scores_2`.
    numbered: Option<usize>,
}

impl<'a> RowResults<'a> {
    /// Finds the results.
    pub fn new(row: &'a Row) -> Self {
        let plain = Self { row, numbered: None };
        let is_numbered = if plain.has("scores") || plain.has("status") {
            // beside complete numbered results, these columns are the input's
            plain.has("status_1") && plain.has("tokens_1")
        } else {
            true
        };
        if !is_numbered {
            return plain;
        }

        let exists = |number: &usize| plain.has(&format!("status_{number}")) || plain.has(&format!("scores_{number}"));
        Self { row, numbered: (1..).take_while(exists).last() }
    }

    /// Returns the result of each conversation.
    ///
    /// # Errors
    /// If the row has no results, or they are damaged.
    pub fn read(self) -> Result<Vec<StoredResult>, BadRow> {
        let has_status = self.has("status") || self.has("status_1");
        let mut scores = self.numbers("scores")?;
        if scores.is_empty() {
            if !has_status && self.row.find_column("scores").is_none() {
                return Err(self.row.missing("scores"));
            }
            scores.push(None);
        }

        // a row without guesses has no such column, but neither has one from which the other results were removed
        let guesses = self.guesses(scores.len())?;
        let absent = if has_status { Some(Guesses::default()) } else { None };
        let mut results = Vec::with_capacity(scores.len());
        for (index, score) in scores.into_iter().enumerate() {
            results.push(StoredResult { score, guesses: guesses.get(index).copied().or(absent) });
        }
        Ok(results)
    }

    /// Returns the fallback reward of each conversation; an empty list if none has one.
    pub fn substitutes(self) -> Vec<Option<f64>> {
        // a column of this name without numbers is the input's
        self.numbers("substitutes").unwrap_or_default()
    }

    /// Returns the entries of any column as numbers. A dot selects a field, as in `named_outputs.helpfulness`.
    ///
    /// # Errors
    /// If an entry is neither missing nor a finite number.
    pub fn numbers(self, column: &str) -> Result<Vec<Option<f64>>, BadRow> {
        let entries = match column.split_once('.') {
            Some((outer, field)) if !self.has(column) => {
                self.entries(outer).iter().map(|entry| field_of(entry, field).unwrap_or_default()).collect()
            }
            _ => self.listed_numbers(column).unwrap_or_else(|| self.entries(column)),
        };

        let mut numbers = Vec::with_capacity(entries.len());
        for entry in &entries {
            let text = entry.trim_matches('"').trim();
            let number = parse_number(text).filter(|number: &f64| number.is_finite());
            if number.is_none() && !MISSING_ENTRIES.contains(&text) {
                return Err(self.row.error(format!("{column} is not a finite number such as -1.5, but {text:.40}")));
            }
            numbers.push(number);
        }
        Ok(numbers)
    }

    /// Returns the entries of a list of numbers that is stored as one text.
    fn listed_numbers(self, column: &str) -> Option<Vec<String>> {
        if self.numbered.is_some() && (column == "scores" || self.has(&format!("{column}_1"))) {
            return None;
        }
        let text: String = serde_json::from_str(self.json(column)?).ok()?;
        Some(split_numbers(&text)?.into_iter().map(str::to_owned).collect())
    }

    /// Returns the columns from which the reward has read a number for each response.
    pub fn number_columns(self) -> Vec<String> {
        let Some(json) = self.json(REWARD_NUMBERS) else { return Vec::new() };
        if let Ok(list) = serde_json::from_str(json) {
            return list;
        }
        let names: String = serde_json::from_str(json).unwrap_or_else(|_| json.to_owned());
        names.split(',').map(str::trim).filter(|name| !MISSING_ENTRIES.contains(name)).map(str::to_owned).collect()
    }

    /// Returns the guesses of each conversation; an empty list if none has any.
    fn guesses(self, conversations: usize) -> Result<Vec<Guesses>, BadRow> {
        let entries = self.entries("guesses");
        let lists = entries.iter().map(|entry| entry.split(['"', '\'']).filter_map(Guess::from_name).collect());
        let guesses: Vec<Guesses> = lists.collect();

        if guesses.iter().all(Guesses::is_empty) {
            Ok(Vec::new())
        } else if guesses.len() == conversations {
            Ok(guesses)
        } else if conversations == 1 && entries.iter().all(|entry| !entry.starts_with('[')) {
            // a table has the names of its only conversation without a list around them
            Ok(vec![guesses.into_iter().collect()])
        } else {
            Err(self.row.error(format!("there are {conversations} scores but {} lists of guesses", guesses.len())))
        }
    }

    /// Returns true if a conversation was truncated.
    pub fn has_truncation(self) -> bool {
        let truncated = Status::Truncated.word();
        self.entries("status").iter().any(|status| status.contains(&truncated))
    }

    /// Returns true if the results are single values, as `assay score` writes them only into a table.
    pub fn are_cells(self) -> bool {
        let columns = if self.numbered.is_some() { ["status_1", "tokens_1"] } else { ["status", "tokens"] };
        columns.into_iter().all(|column| self.json(column).is_some_and(|json| !json.starts_with('[')))
    }

    /// Returns true if a judge has compared the responses with each other.
    pub fn has_pair_verdict(self) -> bool {
        self.entries("criteria").iter().any(|entry| has_disagreement(entry))
    }

    /// Returns true if the row has nothing that `assay score` does not write itself.
    pub fn lacks_input(self) -> bool {
        self.row.columns().all(is_reserved_name)
    }

    /// Returns the names of the columns with results.
    pub fn columns(self) -> Vec<&'a str> {
        self.row.columns().filter(|column| self.is_result(column)).collect()
    }

    fn is_result(self, column: &str) -> bool {
        let lower = column.to_ascii_lowercase();
        let name = without_number(&lower);
        let has_number = name != lower;
        let json = self.row.present_json(column);
        let has_form_of_results = json.is_none() || has_number == self.numbered.is_some();

        let is_result = match ResultColumn::find(name) {
            None | Some(ResultColumn::Kept) => false,
            Some(ResultColumn::OfRow) => true,
            Some(ResultColumn::Main | ResultColumn::Named) => has_form_of_results,
            Some(ResultColumn::Shaped(has_shape)) => has_form_of_results && json.is_none_or(has_shape),
        };
        is_result && self.row.find_column(&lower) == Some(column)
    }

    /// Returns the text of each entry of a column; none if it is missing.
    fn entries(self, column: &str) -> Vec<String> {
        if let Some(count) = self.numbered {
            let cells = Vec::from_iter((1..=count).map(|number| self.json(&format!("{column}_{number}"))));
            if column == "scores" || cells.iter().any(Option::is_some) {
                return cells.into_iter().map(|cell| cell.unwrap_or_default().to_owned()).collect();
            }
        }

        let Some(json) = self.json(column) else { return Vec::new() };
        let entries = split_elements(json.trim_matches('"')).unwrap_or_else(|_| vec![json]);
        entries.into_iter().map(str::to_owned).collect()
    }

    fn has(self, column: &str) -> bool {
        self.json(column).is_some()
    }

    fn json(self, column: &str) -> Option<&'a str> {
        self.row.present_json(self.row.find_column(column).unwrap_or(column))
    }
}

/// Returns true if `assay score` may write a result under this name, or if the name spells a missing entry.
pub fn is_reserved_name(column: &str) -> bool {
    let lower = column.to_ascii_lowercase();
    let name = without_number(&lower);
    // no reward writes features
    (ResultColumn::find(name).is_some() && name != "features") || MISSING_ENTRIES.contains(&column)
}

/// Removes the number of a conversation from a name such as `scores_2`.
fn without_number(column: &str) -> &str {
    match column.rsplit_once('_') {
        Some((name, number)) if number.parse::<usize>().is_ok() => name,
        _ => column,
    }
}

fn field_of(object: &str, field: &str) -> Option<String> {
    JsonRow::parse(object.as_bytes()).ok()?.json_text(field).map(str::to_owned)
}

/// Returns true if a verdict has a number for `disagreement`. Parquet gives the other verdicts a null there.
fn has_disagreement(verdicts: &str) -> bool {
    let verdicts = split_elements(verdicts).unwrap_or_else(|_| vec![verdicts]);
    verdicts.into_iter().any(|verdict| has_number(verdict, "label_mass") && has_number(verdict, "disagreement"))
}

fn has_number(object: &str, field: &str) -> bool {
    let is_number = |text: &str| text.starts_with(|first: char| first.is_ascii_digit());
    match JsonRow::parse(object.as_bytes()) {
        Ok(object) => object.json_text(field).is_some_and(is_number),
        // pandas writes Python's notation into the cells of a CSV file
        Err(_) => object.split(&format!("'{field}': ")).skip(1).any(is_number),
    }
}
