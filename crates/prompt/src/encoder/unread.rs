//! Checks that the texts of a conversation reach the model: for samples when the model is opened, and then for each
//! conversation that is encoded.

use conversation::{
    Content, Input, ItemError, ItemErrorKind, Message, Omissions, Probe, Role, TextKind, Unread, shows_verbatim,
};

use super::{Encoder, locate_in_group};
use crate::{Encoded, Layout, Options};

/// The texts that a template leaves out of plain samples.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct TemplateGaps {
    /// The prompt or the response, if it is missing from a conversation of only these two.
    lost: Unread,
    pub(super) drops_system: bool,
    drops_turns: bool,
}

/// Finds the unread parts of the conversations of one input.
pub(super) struct UnreadCheck<'a> {
    pub(super) encoder: &'a Encoder,
    pub(super) input: &'a Input,
    pub(super) options: &'a Options,
    pub(super) keep_going: &'a (dyn Fn() -> bool + Sync),
}

// === impl Encoder ===

impl Encoder {
    /// Returns those unread parts of a row that matter for this model. Token types of 0 do only if it gets others.
    pub fn unread_of_row(&self, unread: Unread, input: Option<&Input>) -> Unread {
        if let (Some(layout), Some(Content::TokenIds(ids))) = (&self.pair_layout, input.map(|input| &input.content))
            && layout.has_types
            && ids.split_last().is_some_and(|(_, before)| before.contains(&layout.separator))
        {
            return unread;
        }
        unread - TextKind::TokenTypes.into()
    }

    /// True if the model gets the prompt and the response of an input with one conversation. It does not tokenize.
    pub fn can_render(&self, input: &Input, options: &Options) -> bool {
        let Ok(()) = self.check_layout(input, options) else { return false };
        let Ok(input) = self.scored_part(self.accepted_reading(input, options), options) else { return false };
        let Some(Ok(text)) = self.render_as_read(&input, options, &|| true).pop() else { return false };
        UnreadCheck { encoder: self, input: &input, options, keep_going: &|| true }.find_omitted(0, &text).is_ok()
    }

    /// Probes the template with samples, and adds a warning if it loses the prompt or the response.
    pub(super) fn with_probed_template(mut self) -> Self {
        use Role::{Assistant, System, User};

        // the user has asked to leave out the prompt
        if self.layout == Layout::Response {
            return self;
        }

        self.sample_text =
            self.render(&sample(&[User, Assistant]), &Options::default()).into_iter().flatten().collect();
        let lost = self.probe_sample(&[User, Assistant]).lost;
        self.gaps = TemplateGaps {
            lost,
            drops_system: lost.is_empty()
                && self.probe_sample(&[System, User, Assistant]).unread.contains(TextKind::System),
            drops_turns: !self.probe_sample(&[User, Assistant].repeat(3)).unread.is_empty(),
        };

        // such a template works for a judge, and for content that is a list of parts
        let needs_parts = self.template.as_ref().is_some_and(|template| template.needs_parts(User));
        if !lost.is_empty() && !needs_parts {
            self.warnings.push(format!("conversations will be refused: {}", ItemErrorKind::Lost(lost)));
        }
        self
    }

    /// Probes a conversation with these roles. One that the template refuses has no omissions.
    fn probe_sample(&self, roles: &[Role]) -> Omissions {
        self.probe(&sample(roles)).unwrap_or_default()
    }

    /// Returns the texts that the template leaves out of a sample; `None` if it refuses the sample.
    pub(super) fn probe(&self, sample: &Input) -> Option<Omissions> {
        let mut probe = Probe::default();
        let marked = self.render_marked(&mut probe, sample, &Options::default())?;
        Some(probe.find_markers(&marked))
    }

    fn render_marked(&self, probe: &mut Probe, conversation: &Input, options: &Options) -> Option<String> {
        self.render_as_read(&probe.mark_input(conversation).ok()?, options, &|| true).pop()?.ok()
    }
}

fn sample(roles: &[Role]) -> Input {
    Input::messages(roles.iter().map(|role| Message::new(*role, "a")).collect())
}

// === impl UnreadCheck ===

impl UnreadCheck<'_> {
    /// Adds the unread parts to each encoded conversation, or refuses it. `texts` are the rendered conversations.
    pub(super) fn apply(&self, items: &mut [Result<Encoded, ItemError>], texts: &[Result<impl AsRef<str>, ItemError>]) {
        for (index, (item, text)) in items.iter_mut().zip(texts).enumerate() {
            let (Ok(encoded), Ok(text)) = (&mut *item, text) else { continue };
            match self.find_unread(index, text.as_ref()) {
                Ok(unread) => encoded.unread = unread,
                Err(error) => *item = Err(locate_in_group(error, self.input, index)),
            }
        }
    }

    fn find_unread(&self, index: usize, text: &str) -> Result<Unread, ItemError> {
        self.options.messages.check_unread(self.find_omitted(index, text)? | self.input.kept_end_token(&[index]))
    }

    fn find_omitted(&self, index: usize, text: &str) -> Result<Unread, ItemError> {
        let Self { encoder, input, options, keep_going } = *self;
        let prompt = match &input.content {
            Content::Messages(messages) => &messages[..messages.len().saturating_sub(1)],
            Content::Group { prompt, .. } => prompt,
            _ => return Ok(Unread::default()),
        };

        // a short text may be found by chance, so the search only confirms what the samples have shown
        if encoder.gaps.keeps_all_of(prompt) && shows_verbatim(text, input, &[index]) {
            return Ok(Unread::default());
        }
        if !keep_going() {
            return Err(ItemErrorKind::Cancelled.into());
        }

        let mut probe = Probe::default();
        let Omissions { unread, lost } = match encoder.render_marked(&mut probe, &input.select(&[index]), options) {
            Some(marked) => probe.find_markers(&marked),
            None => probe.find_texts(text),
        };

        let lost = lost | (unread & encoder.gaps.lost);
        if !lost.is_empty() {
            return Err(ItemErrorKind::Lost(lost).into());
        }
        Ok(unread)
    }
}

// === impl TemplateGaps ===

impl TemplateGaps {
    /// True if the template has shown all texts of a sample with a prompt like this one.
    fn keeps_all_of(self, prompt: &[Message]) -> bool {
        let has_system = prompt.first().is_some_and(|message| message.role() == Role::System);
        let has_gap = (self.drops_system && has_system) || (self.drops_turns && prompt.len() > 1);
        self.lost.is_empty() && !has_gap
    }
}

#[cfg(test)]
mod tests;
