//! Learns the text inside a turn of the assistant, and at its end.

use conversation::{ALL_REASONING_TAGS, PromptForm, ResponseForm, Role};

use crate::probe::{ANSWER, Probe, Prober, QUESTION, REASONING, distinct, reasoning_probe};
use crate::turns::{DIALOGUE, EXCHANGE};

pub(crate) fn learn(prober: &Prober<'_>, prompt: &PromptForm, stop_ids: &[u32]) -> ResponseForm {
    let before_answers = [&EXCHANGE[..], &DIALOGUE].map(|turns| prober.between(&Probe::of(turns), QUESTION, ANSWER));
    let starts: Vec<_> = before_answers.iter().flatten().filter_map(|text| text.strip_prefix(&prompt.header)).collect();
    let [reasoning_open, reasoning_close] =
        rendered_delimiters(prober, prompt, &starts).unwrap_or_else(|| mentioned_delimiters(prober, prompt));

    let closed =
        prompt.prefills().filter(|prefill| !prefill.contains(&reasoning_open) || prefill.contains(&reasoning_close));
    let answer_starts = to_list(starts.iter().copied().chain(closed));

    let turn_ends = turn_ends(prober, prompt);
    let named_ends = ["eos_token", "pad_token"].into_iter().filter_map(|name| prober.token(name));
    let stops = stop_ids.iter().filter_map(|id| prober.files.added_tokens.get(id));
    // the token that ends a text may follow the one that ends a turn
    let padding = to_list(named_ends.clone().filter(|token| turn_ends.iter().all(|end| end != token)));
    let ends = to_list(turn_ends.iter().chain(stops).map(String::as_str).chain(named_ends));

    ResponseForm { reasoning_open, reasoning_close, answer_starts, ends, padding }
}

fn to_list<'t>(texts: impl Iterator<Item = &'t str>) -> Vec<String> {
    distinct(texts.filter(|text| !text.is_empty()).map(str::to_owned))
}

/// Returns the texts that the template writes around the reasoning of a message.
fn rendered_delimiters(prober: &Prober<'_>, prompt: &PromptForm, answer_starts: &[&str]) -> Option<[String; 2]> {
    let probe = reasoning_probe(QUESTION, REASONING, ANSWER);
    let before = prober.between(&probe, QUESTION, REASONING)?;
    let after = prober.between(&probe, REASONING, ANSWER)?;

    // a call of a tool may follow the reasoning in place of an answer
    let shorter =
        answer_starts.iter().filter_map(|start| after.strip_suffix(start)).find(|text| !text.trim().is_empty());
    let delimiters = [before.strip_prefix(&prompt.header)?, shorter.unwrap_or(&after)].map(str::trim);
    if delimiters.contains(&"") { None } else { Some(delimiters.map(str::to_owned)) }
}

/// Returns the tags of a template that only opens or removes reasoning. Any other policy can be asked for `<think>`.
fn mentioned_delimiters(prober: &Prober<'_>, prompt: &PromptForm) -> [String; 2] {
    let literals = prober.template().literals();
    if let Some(tags) = ALL_REASONING_TAGS.iter().find(|tags| tags.iter().any(|tag| literals.contains(tag))) {
        return tags.map(str::to_owned);
    }

    let mut opened = prompt.prefills().filter_map(|prefill| prefill.trim().strip_prefix('<')?.strip_suffix('>'));
    let name = opened.find(|name| !name.contains(['<', '/', '|'])).unwrap_or("think");
    [format!("<{name}>"), format!("</{name}>")]
}

/// Returns the texts after an answer at which generation may stop.
fn turn_ends(prober: &Prober<'_>, prompt: &PromptForm) -> Vec<String> {
    let after_last = prober.after(&Probe::of(&EXCHANGE), ANSWER).unwrap_or_default();
    // some templates begin another turn even if they are not asked to
    let closing_tokens = if after_last.contains(&prompt.header) { 1 } else { usize::MAX };
    let before_others = prompt.separators.iter().filter(|separator| separator.from == Role::Assistant);
    let texts = before_others.map(|separator| (separator.pattern.first_text(), 1));

    let mut ends = Vec::new();
    for (text, count) in [(after_last.as_str(), closing_tokens)].into_iter().chain(texts) {
        for (position, token) in prober.markup.tokens(text).into_iter().take(count) {
            let end = &text[..position + token.len()];
            ends.extend([end, end.trim_start()].map(str::to_owned));
        }
    }
    ends
}
