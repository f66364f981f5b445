//! Learns which features a template lacks, and [fits](crate::fit) the rollouts of a named policy to it.

use conversation::{
    Content, Guess, Input, ItemError, ItemErrorKind, Message, Named as _, Role, TOOLS, TemplateVariables, TextKind,
    Unread, alternating_turns,
};
use serde_json::{Value, json};

use super::{Encoder, locate_in_group};
use crate::feature::{Feature, Features, features_by_message, features_of};
use crate::fit::{Fitted, fit, has_empty_system, has_foreign_calls};
use crate::{Batch, Encoded, Options};

/// The features that a template refuses or leaves out.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct LackingFeatures {
    pub(super) without_tools: Features,
    /// `None` if it shows no definitions of tools. A model can have a second template for those.
    with_tools: Option<Features>,
}

// === learning ===

impl Encoder {
    /// True if the template shows the definitions of tools.
    pub fn shows_tools(&self) -> bool {
        self.lacking.with_tools.is_some()
    }

    pub(super) fn find_lacking_features(&self) -> LackingFeatures {
        let parameters =
            json!({"type": "object", "properties": {"x": {"type": "string", "description": "a"}}, "required": ["x"]});
        let tools = json!([{"name": "f", "description": "a", "parameters": parameters}]);
        let tools = TemplateVariables::from_fields(|name| Ok(if name == TOOLS { tools.clone() } else { Value::Null }));
        LackingFeatures {
            without_tools: self.probe_features(&TemplateVariables::default()).unwrap_or_default(),
            with_tools: self.probe_features(&tools.unwrap_or_default()),
        }
    }

    /// Tries the sample of each feature; `None` if the template renders not even one answer with these variables.
    fn probe_features(&self, variables: &TemplateVariables) -> Option<Features> {
        let simplest = Feature::System.sample();
        let (system, exchange) = simplest.split_at_checked(1)?;
        // some templates show tools only in a system message
        let start = [&[], system].into_iter().find(|start| self.shows([start, exchange].concat(), variables))?;

        let mut lacking = Features::default();
        for feature in Features::all().iter() {
            let sample =
                if feature == Feature::System { simplest.clone() } else { [start, &feature.sample()].concat() };
            let fails_anyway = !(features_of(&sample) & lacking).is_empty();
            if !fails_anyway && !self.shows(sample, variables) {
                lacking.insert(feature);
            }
        }
        Some(lacking)
    }

    /// True if the template accepts a sample, and shows its calls and results.
    fn shows(&self, sample: Vec<Message>, variables: &TemplateVariables) -> bool {
        let of_tools = Unread::from_iter([TextKind::ToolCalls, TextKind::TextBesideToolCalls, TextKind::ToolResults]);
        let omissions = self.probe(&Input::messages(sample).with_variables(variables.clone()));
        omissions.is_some_and(|omissions| (omissions.unread & of_tools).is_empty())
    }
}

// === fitting ===

impl Encoder {
    /// True if an input is of a named policy, and fitting may change one of its conversations.
    pub(super) fn needs_fit(&self, input: &Input, options: &Options) -> bool {
        let Some(policy) = options.messages.reading().format.policy() else { return false };
        let (messages, responses) = match &input.content {
            Content::Messages(messages) => (messages, &[][..]),
            Content::Group { prompt, responses } if !prompt.is_empty() && !responses.is_empty() => {
                (prompt, &responses[..])
            }
            _ => return false,
        };

        let response = responses.first().map(|_| Message::new(Role::Assistant, ""));
        let features = features_of(messages.iter().chain(&response)) - Feature::System.into();
        let answers = messages.iter().filter(|message| message.role() == Role::Assistant).map(Message::text);
        let mut answers = answers.chain(responses.iter().map(String::as_str));

        self.lacking.drops_tools_of(input)
            || !(features & self.lacking.for_input(input)).is_empty()
            || has_empty_system(messages)
            || messages.iter().any(has_foreign_calls)
            || policy.calls.as_ref().is_some_and(|notation| answers.any(|text| notation.find(text).is_some()))
    }

    /// Returns one conversation of such an input. Its only guess says whether it was rewritten.
    pub(super) fn fit_conversation(&self, input: &Input, index: usize, options: &Options) -> Input {
        let format = options.messages.reading().format;
        let messages = input.conversation_with_calls(index, format);
        let response_turns = alternating_turns(&messages[input.prompt_messages(format)..]).count();

        let system_message = options.messages.system_message.unwrap_or_default();
        let Fitted { messages, is_rewritten } = fit(messages, self.lacking.for_input(input), system_message);
        let response_messages = alternating_turns(&messages).rev().take(response_turns).flatten().count();

        let drops_tools = self.lacking.drops_tools_of(input);
        let variables = if drops_tools { input.variables.without_tools() } else { input.variables.clone() };
        let mut fitted = Input::messages(messages).with_variables(variables);
        fitted.start.messages = Some(response_messages);
        if is_rewritten || drops_tools {
            fitted.add_guesses(Guess::TemplateFit.into());
        }
        fitted
    }

    /// Encodes each conversation by itself, so that no response of a group decides how another is read.
    pub(super) fn encode_fitted(
        &self,
        input: &Input,
        options: &Options,
        keep_going: &(dyn Fn() -> bool + Sync),
    ) -> Batch {
        let mut batch = Batch { items: Vec::new(), tokenized_bytes: 0, prompt_tokens: 0 };
        for index in 0..input.conversation_count() {
            if !keep_going() {
                batch.items.push(Err(ItemErrorKind::Cancelled.into()));
                continue;
            }

            let fitted = self.fit_conversation(input, index, options);
            let Batch { items, tokenized_bytes, prompt_tokens } = self.encode_as_read(&fitted, options, keep_going);
            batch.tokenized_bytes += tokenized_bytes;
            if index == 0 {
                batch.prompt_tokens = prompt_tokens;
            }
            batch.items.extend(items.into_iter().map(|item| match item {
                Ok(encoded) => Ok(Encoded { guesses: fitted.guesses_of(0), ..encoded }),
                Err(error) => Err(locate_in_group(error, input, index)),
            }));
        }
        batch
    }

    /// Adds the message and the remedy to a refusal that fitting would avoid.
    pub(super) fn advise_policy(&self, error: &mut ItemError, input: &Input, index: usize) {
        let may_be_rendered = input.start.is_generated || input.guesses_of(index).contains(Guess::PromptTurns);
        if may_be_rendered && let ItemErrorKind::SystemMessage(reason) = &error.kind {
            error.kind = ItemErrorKind::PolicySystemMessage(reason.clone());
        }

        let (ItemErrorKind::Refused(reason) | ItemErrorKind::TemplateFailed(reason)) = &mut error.kind else { return };
        let lacking = self.lacking.for_input(input) - Feature::System.into();

        for (position, features) in features_by_message(&input.conversation(index)).enumerate() {
            if let Some(feature) = (features & lacking).iter().next() {
                *reason += &format!(
                    "; it has no place for {} (messages[{position}]): name the policy (--policy, or policy in a reward \
                     file), so that such turns are rewritten",
                    feature.as_str()
                );
                return;
            }
        }
    }
}

// === impl LackingFeatures ===

impl LackingFeatures {
    fn for_input(self, input: &Input) -> Features {
        match self.with_tools {
            Some(lacking) if has_tools(input) => lacking,
            _ => self.without_tools,
        }
    }

    fn drops_tools_of(self, input: &Input) -> bool {
        self.with_tools.is_none() && has_tools(input)
    }
}

fn has_tools(input: &Input) -> bool {
    input.variables.values().contains_key(TOOLS)
}
