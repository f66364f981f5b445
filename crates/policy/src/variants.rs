//! Learns the heads and prefills that a trainer can select with variables of the template, such as `enable_thinking`.
//!
//! No variable is known by name. Each is tried with booleans, texts, numbers and the template's own words. A value whose
//! prompt is not read rightly yet adds a variant, from which the search continues.

use conversation::Role::{self, System, User};
use conversation::{PromptForm, Switch, VARIABLE_FIELDS};
use serde_json::{Value, json};

use crate::error::Error;
use crate::heads;
use crate::probe::{ANSWER, Probe, Prober, QUESTION, SYSTEM, VALUE_GAP, distinct};
use crate::turns::DIALOGUE;

/// Maximum number of combinations of variables. It bounds the time to learn a policy, and to read a prompt.
const MAX_VARIANTS: usize = 48;
/// Maximum length of a word in the template that is tried as a value.
const MAX_WORD_BYTES: usize = 16;
const TEXTS: [&str; 2] = ["qzone", "xytwo"];

/// Prompts in which a gap at the wrong place would swallow a text of the user.
const GUARDED_PROMPTS: [&[(Role, &str)]; 5] = [
    &[(User, "One two.\nThree.")],
    &[(User, "One.\n\nTwo.")],
    &[(System, SYSTEM), (User, QUESTION)],
    &[(System, "One two.\nThree."), (User, QUESTION)],
    &[(System, "One.\n\nTwo."), (User, QUESTION)],
];

struct Search<'a> {
    prober: &'a Prober<'a>,
    form: PromptForm,
    /// The variables of each variant that is found.
    variants: Vec<Probe>,
}

/// Adds the heads and switches of all variants to a form.
pub(crate) fn with_variants(prober: &Prober<'_>, form: PromptForm) -> Result<PromptForm, Error> {
    let Some(form) = extend(prober, &form, &Probe::default()) else { return Ok(form) };
    let mut search = Search { prober, form, variants: vec![Probe::of(&[(User, QUESTION)])] };

    let mut names = prober.template().variable_names();
    names.retain(|name| !VARIABLE_FIELDS.contains(name) && !name.ends_with("_token"));

    let mut visited = 0;
    while let Some(base) = search.variants.get(visited).cloned()
        && search.variants.len() < MAX_VARIANTS
    {
        let prompt = prober.render(&base).ok();
        for name in names.iter().filter(|name| !base.has(name)) {
            prober.check_budget()?;
            let changes_prompt = |value| prober.render(&base.with(name, value)).ok() != prompt;
            if [json!(true), json!(false), json!(TEXTS[0])].into_iter().any(changes_prompt) || is_compared(prober, name)
            {
                search.try_variable(&base, name);
            }
        }
        visited += 1;
    }
    Ok(search.form)
}

/// True if the template compares a variable, so that only a certain word may have an effect.
fn is_compared(prober: &Prober<'_>, name: &str) -> bool {
    let source = prober.files.template.as_deref().unwrap_or_default();
    source.split(&format!(" {name}")).skip(1).any(|rest| {
        ["==", "!=", "in [", "in (", "is defined", "| default", "|default"]
            .iter()
            .any(|test| rest.trim_start().starts_with(test))
    })
}

impl Search<'_> {
    fn try_variable(&mut self, base: &Probe, name: &str) {
        let mut values = vec![TEXTS.map(Value::from), [37, 58].map(Value::from), [0.3, 0.7].map(Value::from)];

        // a gap covers all values of a variable that is printed
        let [first, second] = TEXTS.map(|text| self.prober.render(&base.with(name, text.into())).ok());
        if first == second {
            let words = distinct(self.prober.template().literals().split('\0').filter(|text| is_word(text)));
            let constants = [json!(true), json!(false)].into_iter().chain(words.into_iter().map(Value::from));
            values.extend(constants.map(|value| [value.clone(), value]));
        }
        values.push([0, 0].map(Value::from));

        for pair in values {
            let variant = base.with_pair(name, pair);
            if self.variants.len() < MAX_VARIANTS
                && let Ok(prompt) = self.prober.render(&variant)
                && !reads_question(&self.form, &prompt)
                && let Some(form) = extend(self.prober, &self.form, &variant)
                && reads_question(&form, &prompt)
            {
                let mut guarded =
                    GUARDED_PROMPTS.iter().filter_map(|turns| self.prober.render(&base.with_turns(turns)).ok());
                if guarded.any(|prompt| form.parse(&prompt) != self.form.parse(&prompt)) {
                    // the variable holds a message, such as another default system prompt
                    return;
                }
                self.form = form;
                self.variants.push(variant);
            }
        }
    }
}

fn is_word(text: &str) -> bool {
    (1..=MAX_WORD_BYTES).contains(&text.len()) && text.chars().all(|next| next.is_ascii_alphabetic() || next == '_')
}

/// True if a prompt is read as the question alone.
fn reads_question(form: &PromptForm, prompt: &str) -> bool {
    form.parse(prompt).is_some_and(|parsed| {
        parsed.turns == [(User, QUESTION.into())] && form.prefills().any(|prefill| prefill == parsed.prefill)
    })
}

/// Returns a form that also has the heads and the switch of these variables.
fn extend(prober: &Prober<'_>, form: &PromptForm, variables: &Probe) -> Option<PromptForm> {
    let end =
        prober.after(&variables.with_turns(&[(User, QUESTION)]), QUESTION).filter(|end| !end.contains(VALUE_GAP))?;
    let (suffix, prefill) = end.split_once(&form.header)?;
    let prefills_history = prober.between(&variables.with_turns(&DIALOGUE), QUESTION, ANSWER).as_ref() == Some(&end);
    let switch = Switch { suffix: suffix.to_owned(), prefill: prefill.to_owned(), prefills_history };

    Some(PromptForm {
        heads: distinct(form.heads.iter().cloned().chain(heads::learn(prober, form, variables))),
        switches: distinct(form.switches.iter().cloned().chain([switch])),
        ..form.clone()
    })
}
