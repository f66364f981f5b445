//! `assay fit`: creates a reward model from a backbone and preference pairs. The features are computed as by `assay
//! score`, `crates/fit` fits the head to them, and the output is the backbone's checkpoint with that head.

pub(crate) mod args;
mod report;

use std::collections::HashMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context as _, Result, ensure};
use architecture::{LANGUAGE_HEAD, SCORE_WEIGHT, heads};
use checkpoint::LinearHead;
use engine::{ModelSpec, OpenModel, Purpose, ReadoutSpec, Variant};
use fit::{PreferencePair, PreferencePairs};
use model::Output;
use prompt::Message;
use proto::v1::Status;
use records::{BadRow, BadRows, Comparison, Row, Rows, Writer};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use self::args::Fit as Args;
use self::report::FitReport;
use super::{InputFile, as_classifier, check_pairs, identity, prompt_hash, stream, warn_of};
use crate::args::ReadoutArgs;
use crate::score::args::Score;
use crate::settings::{OutputKind, ServedSettings};
use crate::{score, screen, sources};

/// The origin of features, and everything that determines them.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Origin {
    /// The files of pairs, in order.
    pairs: Vec<InputFile>,
    /// The digest of the backbone's files.
    backbone: String,
    /// Limits on conversations, devices and number format.
    reading: String,
}

/// The features of the pairs, in the order of their rows.
struct Features {
    file: PathBuf,
    /// The `--stats` of the run that computed them.
    stats: PathBuf,
    /// The origin of the features, and true if they are complete.
    note: PathBuf,
}

/// Runs the command.
pub(crate) fn run(args: &Args) -> Result<ExitCode> {
    let objective = args.objective()?;
    ensure!(args.scorer.model.is_some(), "--model must name the backbone, even if a gateway computes its features");
    let backbone = open_backbone(args)?;
    let files = sources::files(&args.pairs, &args.scorer.hub.options())?;
    let features = Features::new(&args.output);
    backbone.main.checkpoint.make_folder(&args.output, features.note.exists())?;
    stream::check(files.iter(), &args.output)?;
    let origin = Origin::new(args, &files, &backbone)?;
    features.complete(args, &origin)?;
    let (pairs, bad) = features.read(args, &files, &origin)?;
    let judgement = fit::judge(&pairs, &objective, args.folds)?;
    let head = fit::fit(&pairs, &objective)?;
    let weight: Vec<f32> = head.weight.iter().map(|weight| *weight as f32).collect();
    write_model(&backbone.main, &weight, &args.output)?;
    let report = FitReport {
        objective,
        margin: args.margin(),
        rest: head.rest,
        origin: &origin,
        features: features.fingerprint()?,
        held_out: judgement,
        bad_rows: &bad,
    };
    let mut writer = Writer::create(&args.output.join("fit.json"))?;
    writer.line(&serde_json::to_string_pretty(&report)?)?;
    writer.finish()?;
    screen::print(&report.text())?;
    warn_of(&bad, "fit.json");
    Ok(ExitCode::from(if bad.count() == 0 { 0 } else { crate::SOME_FAILED }))
}

/// Opens the backbone as transformers' classifier will read it.
fn open_backbone(args: &Args) -> Result<OpenModel> {
    let scorer = &args.scorer;
    ensure!(
        scorer.readout == ReadoutArgs::default(),
        "--reward-head, --score-label and --bos cannot be used here: the new model is read as transformers' classifier"
    );
    let open = |spec: &ModelSpec| engine::open(spec, &scorer.hub.options(), Purpose::Compute);
    let backbone = open(&ModelSpec { readout: ReadoutSpec::of_backbone(), ..scorer.spec() })?;

    ensure!(
        !scorer.remote.is_wanted() || open(&scorer.spec().with_output(Output::Features))?.rules() == backbone.rules(),
        "a gateway reads this backbone by the rule of its trainer, and the new model would be read at another token: \
         compute the features here, without --endpoint"
    );
    Ok(backbone)
}

/// Writes the backbone with a linear head in place of any other.
fn write_model(backbone: &Variant, weight: &[f32], folder: &Path) -> Result<()> {
    let mut instead_of: Vec<String> = heads::ALL.iter().flat_map(|head| head.tensors()).collect();
    // if embeddings are tied, the language model's head may be their only copy
    instead_of.retain(|tensor| !backbone.config.tied || tensor != LANGUAGE_HEAD);

    as_classifier(&backbone.checkpoint, &backbone.config, |settings| {
        let head = LinearHead { settings, tensor: SCORE_WEIGHT, weight, instead_of: &instead_of };
        backbone.checkpoint.with_head(&head, folder)
    })
}

// === impl Origin ===

impl Origin {
    fn new(args: &Args, files: &[PathBuf], backbone: &OpenModel) -> Result<Self> {
        Ok(Self {
            pairs: InputFile::of(files)?,
            backbone: backbone.main.checkpoint.digest()?.to_string(),
            reading: identity::fit_reading(&args.scorer.limits, &args.scorer.compute, &backbone.rules()),
        })
    }
}

// === impl Features ===

impl Features {
    fn new(folder: &Path) -> Self {
        let [file, stats, note] =
            ["jsonl", "stats.json", "note.json"].map(|end| folder.join("features").with_extension(end));
        Self { file, stats, note }
    }

    /// Computes the features, unless they exist. If it is interrupted, the next call continues.
    fn complete(&self, args: &Args, origin: &Origin) -> Result<()> {
        let known = fs::read(&self.note).ok().and_then(|text| serde_json::from_slice::<(Origin, bool)>(&text).ok());
        match known {
            Some((known, true)) if known == *origin && self.file.exists() => return Ok(()),
            Some((known, _)) if known == *origin => {}
            // features of other pairs or of another backbone
            _ => fs::write(&self.file, "")?,
        }
        self.take_note(origin, false)?;
        let mut scorer = args.scorer.clone();
        if scorer.remote.is_wanted() {
            let model = scorer.model.take().unwrap_or_default();
            scorer.model = Some(ServedSettings { model, ..ServedSettings::default() }.name());
        } else {
            scorer.readout.reward_head = ReadoutSpec::of_backbone().head;
        }
        let plain = Score::of_files(args.pairs.clone(), self.file.clone(), self.stats.clone(), scorer);
        score::run(&Score { output_kind: OutputKind::Features, ..plain })?;
        self.take_note(origin, true)
    }

    fn take_note(&self, origin: &Origin, all: bool) -> Result<()> {
        fs::write(&self.note, serde_json::to_vec(&(origin, all))?).context("cannot record the origin of the features")
    }

    /// Reads the pairs with features, and the errors of the other rows.
    fn read(&self, args: &Args, files: &[PathBuf], origin: &Origin) -> Result<(PreferencePairs, BadRows)> {
        let (mut pairs, mut bad, mut answers) =
            (PreferencePairs::default(), BadRows::default(), Rows::open(&self.file)?);
        let mut prompts = HashMap::new();
        let (passing, mut has_passing) = ([Status::Unavailable, Status::DeadlineExceeded].map(Status::word), false);
        for row in Rows::chain_files(files.iter().map(|file| Rows::open(file).map(Rows::with_blank_lines))) {
            let answer = answers
                .next()
                .with_context(|| format!("{} has fewer lines than there are rows", self.file.display()))???;
            if row.is_blank() {
                continue;
            }
            let status: Vec<String> = answer.need("status")?;
            has_passing |= status.iter().any(|status| passing.contains(status));
            if let Err(row) = row.parse().and_then(|row| add(&mut pairs, &mut prompts, &row, &answer, args.margin())) {
                bad.add(row);
            }
        }
        if has_passing {
            // temporary failures: the next run tries them again
            self.take_note(origin, false)?;
        }
        check_pairs(pairs.is_empty(), &bad)?;
        Ok((pairs, bad))
    }

    /// Returns the fingerprint of the features.
    fn fingerprint(&self) -> Result<String> {
        let stats: Value = serde_json::from_slice(&fs::read(&self.stats)?)?;
        Ok(stats["fingerprint"].as_str().unwrap_or_default().to_owned())
    }
}

/// Adds the pair of a row with its features. `prompts` numbers the prompts by their hash.
fn add(
    pairs: &mut PreferencePairs,
    prompts: &mut HashMap<u64, u64>,
    row: &Row,
    features: &Row,
    margin: f64,
) -> Result<(), BadRow> {
    let pair = Comparison::pair(row)?;
    let errors: Vec<Option<String>> = features.get("errors")?.unwrap_or_default();
    if let Some(error) = errors.into_iter().flatten().next() {
        return Err(row.bad(error.strip_prefix(&format!("{}: ", row.place())).unwrap_or(&error)));
    }
    let margin = row.get("margin")?.unwrap_or(margin);
    let all: Vec<Vec<f32>> = features.need("features")?;
    let ([chosen, rejected], [first, second]) = (&all[..], &pair.responses[..]) else {
        return Err(row.bad("its number of feature vectors does not match its responses"));
    };
    let lengths = [first, second].map(|turns| turns.iter().map(Message::bytes).sum());
    let next = prompts.len() as u64;
    let prompt = *prompts.entry(prompt_hash(&pair)).or_insert(next);
    match pairs.push(PreferencePair { features: [chosen, rejected], lengths, margin, prompt }) {
        true => Ok(()),
        false => Err(row.bad("its features have a different width than those of other rows")),
    }
}
