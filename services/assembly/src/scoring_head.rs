//! Decides the head of a model, and the fields of config.json that hold with it. Three sources are laid over each other,
//! each over the one before: the files of the base, those of an adapter, and the user's choices.

use std::path::PathBuf;

use architecture::{
    Config, Family, Head, HeadClues, HeadFormula, Output, SCORE_WEIGHT, SelectedHead, head_fields, heads,
    is_transformers_class,
};
use serde_json::{Map, Value, json};

use crate::error::{Error, Result};
use crate::facts::{AdapterFacts, FolderFacts, ModelFacts};
use crate::locate::LocatedAdapter;
use crate::spec::ReadoutSpec;

/// Fields of an adapter's config.json that describe the base as it was trained with, and not as it is served.
const FIELDS_OF_TRAINING_BASE: [&str; 3] = ["architectures", "auto_map", "quantization_config"];

/// The head of a model, with the fields of config.json that hold with it.
#[derive(Clone)]
pub(crate) struct ScoringHead {
    /// The head; None for a language model. An error if the files do not decide, which a later source may still do.
    selected: Result<Option<SelectedHead>, String>,
    pub(crate) fields: Map<String, Value>,
    /// The file that errors of the fields name.
    file: PathBuf,
    /// Number of rows of a linear head, if it is known.
    label_count: Option<usize>,
    /// Length of GPM's vector, if the weights are known to have its matrix.
    vector_length: Option<usize>,
    /// The user's choices that change the formula. They are part of the fingerprint.
    pub(crate) formula_choices: Vec<FormulaChoice>,
    pub(crate) warnings: Vec<String>,
    /// The folder of an adapter without a head, if a file there may hold one.
    unread_head: Option<PathBuf>,
}

/// A change of the formula that the digest of the files does not cover.
#[derive(Clone)]
pub(crate) enum FormulaChoice {
    /// The id of a head with another formula than the files select.
    Head(&'static str),
    /// Another label than config.json names.
    ScoreLabel(String),
    /// All fields of config.json, if those of a merged adapter change the backbone.
    Backbone(Value),
}

// === impl ScoringHead ===

impl ScoringHead {
    /// Returns the head that the files of a base select.
    pub(crate) fn of_base(facts: &ModelFacts<'_>) -> Self {
        let clues = &facts.base.clues;
        // the head of an encoder model is part of its family
        let family = clues.config.get("model_type").and_then(Value::as_str).and_then(Family::from_model_type);

        Self {
            selected: if family.is_some() { Ok(None) } else { SelectedHead::select(clues) },
            fields: clues.config.clone(),
            file: facts.checkpoint.config.clone(),
            label_count: facts.base.label_count(),
            vector_length: vector_length(&facts.base),
            formula_choices: Vec::new(),
            warnings: Vec::new(),
            unread_head: None,
        }
    }

    /// Lays the files of an adapter over those of its base.
    pub(crate) fn with_adapter(mut self, adapter: &AdapterFacts<'_>, output: Output) -> Result<Self> {
        let AdapterFacts { located, folder } = adapter;
        let files = &located.files;
        let mut adapter_fields = folder.clues.config.clone();
        adapter_fields.retain(|name, value| {
            !FIELDS_OF_TRAINING_BASE.contains(&name.as_str()) && (name != "pad_token_id" || !value.is_null())
        });

        let clues = HeadClues { config: adapter_fields.clone(), ..folder.clues.clone() };
        let is_downloaded = folder.tensors.is_some();
        let adapter_head = match SelectedHead::select(&clues) {
            Ok(None) if !is_downloaded && located.config.declares_head => {
                Some(SelectedHead::new(&heads::LINEAR, "adapter_config.json"))
            }
            Ok(selected) => selected,
            Err(problem) => return Err(Error::in_file(&files.folder, problem)),
        };

        let has_head = adapter_head.is_some() || heads::ALL.iter().any(|head| folder.has_tensor(&head.first_tensor()));
        if output == Output::Score && is_downloaded && !has_head {
            check_no_head_is_lost(located, clues)?;
            self.unread_head = files.has_model_pickle.then(|| files.folder.clone());
        }
        for name in &files.unknown_weights {
            self.warnings.push(format!("{}: {name} may hold weights, and is not read", files.folder.display()));
        }

        self.remove_replaced_fields(&adapter_fields);
        if let Some(adapter_head) = adapter_head {
            self.replace_head(adapter_head, folder.label_count());
        }
        self.vector_length = vector_length(folder).or(self.vector_length);
        self.fields.extend(adapter_fields);
        self.file = files.model_config.clone().unwrap_or(self.file);
        Ok(self)
    }

    /// Removes the fields of the base that do not hold for an adapter with these fields, although it may not have them.
    fn remove_replaced_fields(&mut self, adapter_fields: &Map<String, Value>) {
        // These are the mean and the deviation of the base's scores.
        self.fields.retain(|name, _| name != "mean" && name != "std");

        // Transformers 4 and 5 have different fields for the rotary embedding.
        if adapter_fields.contains_key("rope_parameters") {
            self.fields.retain(|name, _| !name.starts_with("rope_"));
        } else if adapter_fields.contains_key("rope_theta") {
            self.fields.remove("rope_parameters");
        }
    }

    /// Replaces the head by that of an adapter.
    fn replace_head(&mut self, adapter_head: SelectedHead, label_count: Option<usize>) {
        let base_head = if self.has_tensors_of(adapter_head.head) { self.head() } else { None };
        let has_same_labels = label_count.is_none() || label_count == self.label_count;
        if base_head.is_none() || !has_same_labels {
            self.fields.retain(|name, _| head_fields().all(|field| field != name));
            self.formula_choices.clear();
        }

        // The tensors of an adapter cannot tell a head that only the class of its base selects.
        if !base_head.is_some_and(Head::needs_own_class) {
            self.selected =
                Ok(Some(SelectedHead { origin: format!("{} of the adapter", adapter_head.origin), ..adapter_head }));
        }
        self.label_count = label_count;
    }

    /// Lays the user's choices over the files.
    pub(crate) fn with_choices(mut self, spec: &ReadoutSpec) -> Result<Self> {
        if let Some(head) = spec.named_head()? {
            if self.head().is_none_or(|current| current.formula != head.formula) {
                self.formula_choices.push(FormulaChoice::Head(head.id));
            }
            let module = self.selected.ok().flatten().and_then(|selected| selected.module);
            self.selected = Ok(Some(SelectedHead { module, ..SelectedHead::new(head, "--reward-head") }));
        }

        if let Some(label) = &spec.score_label {
            if self.fields.insert("score_label".to_owned(), json!(label)) != Some(json!(label)) {
                self.formula_choices.push(FormulaChoice::ScoreLabel(label.clone()));
            }

            let states_label_count = ["id2label", "num_labels"].iter().any(|name| self.fields.contains_key(*name));
            if !states_label_count && let Some(count) = self.label_count {
                self.fields.insert("num_labels".to_owned(), json!(count));
            }
        }
        Ok(self)
    }

    /// Returns the head.
    ///
    /// # Errors
    /// If nothing has decided it.
    pub(crate) fn selected(&self) -> Result<Option<SelectedHead>> {
        self.selected.clone().map_err(|problem| Error::in_file(&self.file, problem))
    }

    /// Refuses a head whose tensors are the same in models that are read in different ways, unless config.json decides.
    pub(crate) fn refuse_guess(&self, backbone: &str) -> Result<()> {
        let Some(head) = self.head().filter(|_| self.field("reward_head").is_none()) else { return Ok(()) };

        if head.rule.compares_responses {
            let problem = "the weights have the head of a GPM, and no file says which of its two formulas applies: pass \
                           --reward-head gpm for a published checkpoint; the formula of GPM's training code is not \
                           implemented (docs/reference/models.md#gpm)";
            return Err(Error::in_file(&self.file, problem));
        }
        if *head == heads::INTERNLM2
            && self.field("reward_token_id").is_none()
            && let Some(class) = self.class().filter(|class| !is_transformers_class(backbone, class))
        {
            let problem = format!(
                "the class {class} is not known, so the files do not say at which token v_head.weight is read: if its \
                 code appends a token, as Athene-RM's does, set reward_token_id in config.json to the id of that token; \
                 to read the last token before the padding, pass --reward-head internlm2 \
                 (docs/reference/models.md#published-models)"
            );
            return Err(Error::in_file(&self.file, problem));
        }
        Ok(())
    }

    /// Returns a warning if the base's head takes the place of one that is not read.
    ///
    /// # Errors
    /// If the base is known to have no head either.
    pub(crate) fn check_unread_head(&self, base: &FolderFacts) -> Result<Option<String>> {
        let Some(folder) = &self.unread_head else { return Ok(None) };
        let problem = "the adapter has no reward head: if pytorch_model.bin is the value head that an older TRL has \
                       saved, rename it to value_head.bin";
        if self.head().is_none() && base.tensors.is_some() {
            return Err(Error::in_file(folder, problem));
        }
        Ok(Some(format!("{}: {problem}", folder.display())))
    }

    /// Parses the fields as the settings of a model with this head.
    pub(crate) fn config(&self, output: Output) -> Result<Config> {
        let mut fields = self.fields.clone();
        // A guess is left to the tensors, so that the config warns of the unknown class.
        if let Ok(Some(SelectedHead { head, module, is_guess: false, .. })) = &self.selected {
            fields.insert("reward_head".to_owned(), json!(head.id));
            fields.extend(module.as_ref().map(|module| ("value_head_prefix".to_owned(), json!(module))));
        }
        if let Some(length) = self.vector_length
            && self.head().is_some_and(|head| head.rule.compares_responses)
        {
            fields.entry("value_head_dim").or_insert(json!(length));
        }
        Ok(Config::parse_for(output, &self.file, &Value::Object(fields).to_string())?)
    }

    /// Returns the tokens at which the head reads the prompt. A gateway needs them although it opens models for features.
    pub(crate) fn response_start(&self) -> Result<Vec<u32>> {
        if !self.head().is_some_and(Head::reads_prompt) {
            return Ok(Vec::new());
        }
        Ok(self.config(Output::Score)?.gate.unwrap_or_default().response_start)
    }

    /// Returns a field of config.json, unless it is missing or null.
    pub(crate) fn field(&self, name: &str) -> Option<&Value> {
        self.fields.get(name).filter(|value| !value.is_null())
    }

    /// Returns the class that has saved the base.
    pub(crate) fn class(&self) -> Option<&str> {
        self.field("architectures")?.get(0)?.as_str()
    }

    /// Returns true if the head is stored in the same tensors as `other`.
    pub(crate) fn has_tensors_of(&self, other: &Head) -> bool {
        self.head().is_some_and(|head| head.first_tensor() == other.first_tensor())
    }

    fn head(&self) -> Option<&'static Head> {
        Some(self.selected.as_ref().ok()?.as_ref()?.head)
    }
}

/// Returns the length of GPM's vector, which its trainer does not write to config.json.
fn vector_length(folder: &FolderFacts) -> Option<usize> {
    heads::ALL.iter().find_map(|head| match head.formula {
        HeadFormula::Preference { vector, .. } => folder.rows(vector),
        _ => None,
    })
}

/// Refuses an adapter without a head if it was trained with one. The head of its base would give other scores.
fn check_no_head_is_lost(adapter: &LocatedAdapter, clues: HeadClues) -> Result<()> {
    let with_linear_head = HeadClues { tensors: Some([SCORE_WEIGHT.to_owned()].into()), ..clues };
    let trainer_head =
        SelectedHead::select(&with_linear_head).ok().flatten().filter(|selected| *selected.head != heads::LINEAR);

    let problem = match (adapter.files.unknown_weights.first(), trainer_head) {
        (Some(file), _) => format!(
            "the adapter has no reward head, and {file} may hold one, but is not read: add the head to \
             adapter_model.safetensors as {SCORE_WEIGHT}, or move that file away if it holds none"
        ),
        _ if adapter.config.declares_head => format!(
            "adapter_config.json declares a reward head (task_type, modules_to_save), but the weights have no \
             {SCORE_WEIGHT}: save the adapter again with its head"
        ),
        (None, Some(selected)) => format!(
            "{} has trained this adapter with a reward head ({SCORE_WEIGHT}) that it has not saved, so its scores \
             cannot be computed: train all weights, or save the head with modules_to_save",
            selected.head.source
        ),
        (None, None) => return Ok(()),
    };
    Err(Error::in_file(&adapter.files.folder, problem))
}
