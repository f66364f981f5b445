//! Checks that the texts of an item reach the model, through the judge's wording and the model's chat template.

use conversation::{
    Content, Input, ItemError, MessageOptions, Named, Omissions, Probe, RolloutNotes, TextKind, Unread, shows_verbatim,
};
use prompt::QuestionEncoder;

use crate::error::invalid;
use crate::inquiry::Inquiry;
use crate::judged::Judged;
use crate::wording::ChatSettings;

/// Finds the unread parts of the questions about one input.
pub(crate) struct QuestionCheck<'a> {
    /// Messages, a group, or the text of a state.
    pub(crate) input: &'a Input,
    /// Turns such an input into the judged text.
    pub(crate) read: &'a dyn Fn(&Input) -> Result<Judged, ItemError>,
    pub(crate) options: MessageOptions,
    /// Returns the names for a response, or refuses its guesses.
    pub(crate) notes: &'a dyn Fn(usize) -> Result<RolloutNotes, ItemError>,
    /// True for the sample with which a judge is opened. It is always probed, since a search may succeed by chance.
    pub(crate) is_sample: bool,
}

impl QuestionCheck<'_> {
    /// Returns the unread parts of a question about these responses, which has this `text`.
    pub(crate) fn find_unread(
        &self,
        encoder: &QuestionEncoder<'_>,
        inquiry: &Inquiry<'_>,
        responses: &[usize],
        text: &str,
    ) -> Result<Unread, ItemError> {
        let end_token = self.input.kept_end_token(responses);
        let shows = inquiry.wording.shows;
        let has_criterion = !shows.criterion || text.contains(&inquiry.criterion.text);
        if !self.is_sample && shows.prompt && has_criterion && shows_verbatim(text, self.input, responses) {
            return self.options.check_unread(end_token);
        }

        let mut probe = Probe::default();
        let Omissions { unread, mut lost } = match self.render_marked(&mut probe, encoder, inquiry, responses) {
            Ok(marked) => probe.find_markers(&marked),
            Err(_) => probe.find_texts(text),
        };

        // a wording may judge the response alone
        if !shows.prompt {
            lost = lost - TextKind::Prompt.into();
        }
        if let Some(part) = lost.iter().next() {
            let name = if part == TextKind::Rubric { "criterion" } else { part.as_str() };
            let message = format!(
                "the model's chat template or the judge's wording leaves out the {name}, so the score would not depend \
                 on it: use another template (--chat-template), or a wording with its own text"
            );
            return Err(invalid(message).into());
        }
        self.options.check_unread(unread | end_token)
    }

    /// Renders the same question with markers.
    fn render_marked(
        &self,
        probe: &mut Probe,
        encoder: &QuestionEncoder<'_>,
        inquiry: &Inquiry<'_>,
        responses: &[usize],
    ) -> Result<String, ItemError> {
        let input = match &self.input.content {
            Content::Text(state) => Input::text(probe.mark_text(state, TextKind::Response)),
            _ => probe.mark_input(&self.input.select(responses))?,
        };
        let mut shown = inquiry.show();
        if inquiry.wording.shows.criterion {
            shown.criterion = probe.mark_text(&shown.criterion, TextKind::Rubric);
        }

        let judged = (self.read)(&input)?;
        let excerpt = judged.excerpt(&Vec::from_iter(0..responses.len()));
        let system_message = self.options.system_message.unwrap_or_default();
        let settings = ChatSettings { kwargs: judged.kwargs.as_ref(), system_message };
        Ok(inquiry.wording.render(encoder, &excerpt, &shown, settings)?.to_text())
    }
}
