//! The change of a score after each token of a response, as a table or as coloured text.

use std::fmt::Write as _;

use serde::Serialize;

use crate::screen::{render_table, table, visible, visible_lines};

/// The meaning and the limits of the changes.
pub(super) const EXPLANATION: &str = "\
Each score is that of the text up to a token. The template's closing tokens count too.
This shows where the model changes its mind, not why. Most reward models are trained only on the
last token, so earlier scores can be noise, and removing a token need not undo its change.
";
/// The meaning of the colours.
pub(super) const LEGEND: &str =
    "Blue raises the score and red lowers it, relative to the greatest change of each response.\n";

/// Backgrounds for rising and for falling scores, from pale to strong, among the 256 colours of a terminal.
const BLUES: [u8; 4] = [195, 153, 117, 75];
const REDS: [u8; 4] = [224, 217, 210, 203];
/// Number of tokens that are listed below a coloured response.
const MAX_LISTED_TOKENS: usize = 5;

/// The scores along a response.
#[derive(Debug, Serialize)]
pub(super) struct ScoreChanges {
    /// The score of the whole conversation.
    score: f32,
    /// The score before the first token of the response.
    score_before: f32,
    token_scores: Vec<TokenScore>,
}

/// The score after one token, or after the tokens of one character.
#[derive(Debug, Serialize)]
struct TokenScore {
    /// Number of tokens of the conversation up to here.
    position: usize,
    text: String,
    score: f32,
    change: f32,
}

// === impl ScoreChanges ===

impl ScoreChanges {
    /// Pairs scores with the `texts` of all tokens. The first of `steps` is the score after `start` tokens.
    pub(super) fn new(score: f32, steps: &[f32], start: usize, texts: Vec<String>) -> Self {
        let mut token_scores: Vec<TokenScore> = Vec::new();
        for ((text, position), pair) in texts.into_iter().zip(1..).skip(start).zip(steps.windows(2)) {
            let token = TokenScore { position, text, score: pair[1], change: pair[1] - pair[0] };
            match token_scores.last_mut() {
                // A token without text continues a character.
                Some(last) if token.text.is_empty() => {
                    last.position = position;
                    last.score = token.score;
                    last.change += token.change;
                }
                _ => token_scores.push(token),
            }
        }

        Self { score, score_before: steps.first().copied().unwrap_or(score), token_scores }
    }

    /// Formats all tokens as a table.
    pub(super) fn to_plain(&self) -> String {
        format!("{}\n{}", self.summary(), format_tokens(&self.token_scores))
    }

    /// Formats the response with colours, and its greatest changes as a table.
    pub(super) fn to_colored(&self) -> String {
        let mut greatest: Vec<_> = self.token_scores.iter().collect();
        greatest.sort_by(|left, right| right.change.abs().total_cmp(&left.change.abs()));
        greatest.truncate(MAX_LISTED_TOKENS);
        let max_change = greatest.first().map_or(0.0, |token| token.change.abs());

        let mut response = String::new();
        for token in &self.token_scores {
            let _ = match background(token.change, max_change) {
                // A line break has no area to colour.
                Some(color) => write!(
                    response,
                    "\x1b[38;5;16;48;5;{color}m{}\x1b[0m{}",
                    visible(&token.text.replace('\n', "↵")),
                    if token.text.contains('\n') { "\n" } else { "" }
                ),
                None => write!(response, "{}", visible_lines(&token.text)),
            };
        }
        format!("{}\n{}\n\n{}", self.summary(), response.trim_end(), format_tokens(greatest))
    }

    fn summary(&self) -> String {
        format!("score {:.4}, from {:.4} before these tokens\n", self.score, self.score_before)
    }
}

/// Returns the colour of a change; `None` for a small one.
fn background(change: f32, max_change: f32) -> Option<u8> {
    let colors = if change > 0.0 { BLUES } else { REDS };
    let strength = (change.abs() / max_change * colors.len() as f32).round() as usize;
    colors.get(strength.checked_sub(1)?).copied()
}

fn format_tokens<'a>(tokens: impl IntoIterator<Item = &'a TokenScore>) -> String {
    let mut rows = table(&["POSITION", "CHANGE", "SCORE", "TOKEN"], &[0, 1, 2]);
    for TokenScore { position, text, score, change } in tokens {
        let quoted = serde_json::Value::from(text.as_str()).to_string();
        rows.add_row([position.to_string(), format!("{change:+.4}"), format!("{score:.4}"), quoted]);
    }
    render_table(&rows)
}
