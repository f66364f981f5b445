//! Renders rollouts as the policy would write them.

use conversation::Role::{self, Assistant, System, User};
use conversation::{Message, Piece, PromptForm, ResponseForm, SampleRollout};

use crate::error::Error;
use crate::probe::{Probe, Prober, reasoning_probe};

const QUESTION: &str = "What is 12 - 4?";
const REASONING: &str = "Take four away.";
const ANSWER: &str = "It is 8.";

/// Plays the policy. Where the template renders a response, that text is used, and not what was learned of it.
pub(crate) struct RolloutWriter<'a> {
    pub(crate) prober: &'a Prober<'a>,
    pub(crate) prompt: &'a PromptForm,
    pub(crate) response: &'a ResponseForm,
}

impl RolloutWriter<'_> {
    /// Returns the rollouts with which a reward checks itself.
    pub(crate) fn samples(&self) -> Result<Vec<SampleRollout>, Error> {
        let finished = self.finished("finished", &[(User, QUESTION)])?;
        let (before_answer, end) = finished.response.split_once(ANSWER).ok_or(Error::NoTurns)?;
        let cut_off = SampleRollout { name: "cut-off", response: [before_answer, ANSWER].concat(), ..finished.clone() };
        let reasoning = self.reasoning(end);
        Ok([finished, cut_off].into_iter().chain(reasoning).collect())
    }

    /// Returns rollouts with longer prompts, as far as the template renders them. A reward model may refuse these.
    pub(crate) fn dialogues(&self) -> Vec<SampleRollout> {
        let turns = [
            (System, "Be brief.\n\nBe kind."),
            (User, "Hi.\n\nUser: Hi?"),
            (Assistant, "Hello."),
            (User, "Ready?"),
            (Assistant, "Yes."),
            (User, QUESTION),
        ];
        let shows_system = self.prompt.heads.iter().any(|head| head.0.contains(&Piece::System));
        let prompts = [&turns[1..], &turns[usize::from(!shows_system)..]];
        prompts.into_iter().filter_map(|turns| self.finished("multi-turn", turns).ok()).collect()
    }

    /// Answers a prompt without reasoning.
    fn finished(&self, name: &'static str, turns: &[(Role, &str)]) -> Result<SampleRollout, Error> {
        let form = self.response;
        let prompt = self.prober.render(&Probe::of(turns))?;
        let turns = [turns, &[(Assistant, ANSWER)]].concat();
        let whole = self.prober.render(&Probe::of(&turns))?;
        let (before, after) = whole.rsplit_once(ANSWER).ok_or(Error::NoTurns)?;

        let start = match before.strip_prefix(&prompt) {
            Some(start) => start,
            None if self.prompt.prefills().next().is_some_and(|prefill| form.is_open(prefill)) => &form.reasoning_close,
            None => "",
        };
        // a template without an end of turns leaves the policy to begin the next one
        let written = form.ends.iter().filter(|end| after.starts_with(*end)).max_by_key(|end| end.len());
        let end = written.or(form.ends.first()).map_or("", String::as_str);

        let messages = turns.iter().map(|(role, text)| Message::new(*role, *text)).collect();
        Ok(SampleRollout { name, prompt, response: [start, ANSWER, end].concat(), messages })
    }

    /// Answers with reasoning; `None` if the template has no place for it.
    fn reasoning(&self, end: &str) -> Option<SampleRollout> {
        let form = self.response;
        let prefill = self.prompt.prefills().find(|prefill| form.is_open(prefill)).unwrap_or_default();
        let default_prompt = self.prober.render(&Probe::of(&[(User, QUESTION)])).ok()?;
        let prompt = [default_prompt.strip_suffix(self.prompt.prefills().next()?)?, prefill].concat();

        let rendered = self.prober.between(&reasoning_probe(QUESTION, REASONING, ANSWER), &self.prompt.header, ANSWER);
        let block = match rendered {
            Some(block) if block.contains(REASONING) && block.starts_with(prefill) => block,
            _ if !prefill.is_empty() => [prefill, REASONING, &form.reasoning_close].concat(),
            _ if self.prober.template().literals().contains(&form.reasoning_close) => {
                format!("{}\n{REASONING}\n{}\n\n", form.reasoning_open, form.reasoning_close)
            }
            _ => return None,
        };

        let answer = if form.has_inline_reasoning() {
            Message::new(Assistant, [block.trim_start(), ANSWER].concat())
        } else {
            Message::new(Assistant, ANSWER).with_reasoning(REASONING)
        };
        let response = [&block[prefill.len()..], ANSWER, end].concat();
        Some(SampleRollout {
            name: "reasoning",
            prompt,
            response,
            messages: vec![Message::new(User, QUESTION), answer],
        })
    }
}
