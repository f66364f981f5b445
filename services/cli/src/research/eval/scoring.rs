//! Scores the comparisons of a benchmark that have no scores yet.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::{Context as _, Result, bail, ensure};
use client::{Client, Score};
use conversation::{Conversations, RowReader, find_column_in_any_case};
use evaluate::{Benchmark, ComparisonItem, CriterionScores, ScoredComparison};
use job::{JobRow, RowSink, ScoreStats, ScoredRow};
use proto::v1::{Item, Model, Tokenized, Verdict};
use records::{BadRow, BadRows};
use reward::{Readers, ResolvedPart};

use super::args::Eval;
use super::data::{BenchmarkData, Survey};
use super::results::Header;
use super::store::{ComparisonStore, OpenedStore};
use crate::args::ScoringArgs;
use crate::score::{ConnectionPlan, Progress, ScoreConnection, explain_client_error, row_reader};

/// The scores of a benchmark.
pub(super) struct BenchmarkScores {
    pub(super) header: Header,
    /// The comparisons with scores, in order.
    pub(super) scored: Vec<ScoredComparison>,
    /// The rows that the model could not score.
    pub(super) unscored: BadRows,
    /// Number of responses for which a judge's label mass is too low.
    pub(super) low_mass: u64,
    /// Number of responses for which a judge's critique has no verdict; None unless a judge has reasoned.
    pub(super) no_verdict: Option<u64>,
}

/// A source of scores that is ready, with the limits of the benchmark.
struct ConnectedModel {
    args: ScoringArgs,
    dtype: Option<String>,
    client: Client,
    connection: ScoreConnection,
}

/// The receiver of scored comparisons: it stores them and moves the progress bar.
struct ComparisonSink {
    store: ComparisonStore,
    unscored: BadRows,
    stats: ScoreStats,
    progress: Progress,
}

/// Scores the comparisons that the output folder lacks.
pub(super) async fn score(args: &Eval, data: &BenchmarkData, survey: &Survey) -> Result<BenchmarkScores> {
    let mut store = OpenedStore::open(args.output.as_deref())?;
    let data_files = data.hash_files()?;
    let ConnectedModel { args: scoring, dtype, client, mut connection } = connect(args, data.benchmark).await?;

    let model = client.model();
    args.rubric.check_model(!model.judge.is_empty())?;
    check_comparing_model(model, data.benchmark, survey)?;
    check_number_columns(&client, data)?;
    // a folder is identified by its name, a model of the hub also by its owner
    let hub_name = scoring.model.clone().filter(|source| !Path::new(source).is_dir());
    let max_length = client.reward_options().max_length.map(|length| u32::try_from(length).unwrap_or(u32::MAX));
    store.upgrade_fingerprint(model);
    let reader = row_reader(&client, Vec::new());
    let data = &data.with_options(reader.options);
    let mut with_rubrics = data.items().flatten().filter(|item| item.rubric != Ok(None)).peekable();
    let header = Header {
        benchmark: data.benchmark.name.to_owned(),
        data: data_files,
        columns: data.selected_columns(),
        comparisons: Some(survey.comparisons as usize),
        unreadable_after: survey.unreadable_after.clone(),
        model: args.generation.report_name(hub_name.unwrap_or_else(|| model.name.clone())),
        judge: model.judge.clone(),
        rubric: args.rubric.json(),
        rubric_column: args.rubric_column(),
        fingerprint: model.fingerprint.clone(),
        dtype,
        bos: bos_handling(&client, data).await?,
        max_length: max_length.unwrap_or(model.max_length),
        truncate: client.reward_options().truncation.unwrap_or_default().name().to_owned(),
        strict_special_tokens: client.reward_options().messages.is_strict(),
        readers: client.readers(),
        reward: client.reward_identity(),
        reads_row_rubrics: !model.judge.is_empty() && with_rubrics.peek().is_some(),
        messages: client.reward_options().messages.stored(),
    };
    let mut store = store.begin(header, with_rubrics.map(|item| item.number))?;
    store.set_shared_prompts(survey.shared_prompts.clone())?;

    let stored_numbers: BTreeSet<u64> = store.scored.keys().copied().collect();
    // the survey has reported the unreadable rows
    let missing = job_rows(data, reader).filter(move |row| !stored_numbers.contains(&row.tag.number));
    let progress = Progress::new(Some(survey.comparisons), connection.counters());
    let mut sink = ComparisonSink { store, unscored: BadRows::default(), stats: ScoreStats::default(), progress };

    sink.update_progress();
    let result = connection.run(client, missing, &mut sink).await;
    sink.progress.finish();
    result.with_context(|| match args.output {
        Some(_) => "stopped; run the same command to resume",
        None => "stopped; use --output to make a run resumable",
    })?;
    connection.shut_down().await;

    let ComparisonStore { header, scored, .. } = sink.store;
    Ok(BenchmarkScores {
        header,
        scored: scored.into_values().collect(),
        unscored: sink.unscored,
        low_mass: sink.stats.low_mass,
        no_verdict: (sink.stats.generated_tokens + sink.stats.no_verdict > 0).then_some(sink.stats.no_verdict),
    })
}

/// Loads the model or connects to it, with the benchmark's limits unless flags set others. A reward file is evaluated
/// as a trainer gets it.
async fn connect(eval: &Eval, benchmark: &Benchmark) -> Result<ConnectedModel> {
    let Eval { scoring: args, rubric, generation, .. } = eval;
    ensure!(!args.remote.mixed_versions, "--mixed-versions: scores of two versions cannot be compared");

    let mut args = args.clone();
    let mut is_judge = !args.spec().judges.is_empty();
    let mut has_file = !args.catalog.models.is_empty();
    if args.remote.has_endpoint() {
        let (client, _) = ConnectionPlan::new(&args, &args.spec())?.connect().await?;
        is_judge = !client.model().judge.is_empty();
        has_file = client.model().has_file;
    }

    if !has_file {
        args.limits.truncate.get_or_insert(benchmark.truncate);
    }
    // the benchmark's length is that of one conversation, and the question of a judge is longer
    if !has_file && !is_judge {
        args.limits.max_length = args.limits.max_length.or(benchmark.max_length);
    }

    let plan = ConnectionPlan::new(&args, &args.spec())?.with_generation(*generation)?.for_evaluation();
    let plan = if has_file { plan.with_long_conversations() } else { plan };
    rubric.check(plan.judge(), args.limits.messages.rubric_lines)?;
    let dtype = plan.dtype();
    let (client, connection) = plan.connect().await?;
    Ok(ConnectedModel { args, dtype, client, connection })
}

/// Refuses a model that compares responses if the benchmark's rule needs scores that stand alone. A user's own groups
/// are ranked as in training.
fn check_comparing_model(model: &Model, benchmark: &Benchmark, survey: &Survey) -> Result<()> {
    ensure!(
        !model.compares_responses || survey.groups == 0 || benchmark.name == "pairs",
        "{} compares responses, so a score depends on all others of its row; {} rows have more than two responses, \
         and the rule of {} needs a score of each alone: use a benchmark of pairs such as rewardbench or judgebench, \
         or a model that scores single responses",
        model.name,
        survey.groups,
        benchmark.title
    );
    Ok(())
}

/// Refuses a reward with a part whose numbers no row has, before its models score anything.
fn check_number_columns(client: &Client, data: &BenchmarkData) -> Result<()> {
    for ResolvedPart { part, .. } in client.reward_identity().map(|identity| identity.parts()).unwrap_or_default() {
        let Some(column) = part.source.column() else { continue };
        let mut rows = data.items_to_score().filter_map(|item| item.source);
        ensure!(
            rows.any(|row| find_column_in_any_case(row.text().as_bytes(), column).is_some()),
            "no row has the column {column}, which the part {0} reads: to leave that part out, copy the reward file \
             without [parts.{0}], and serve that copy or pass it as --reward",
            part.name
        );
    }
    Ok(())
}

/// Asks the gateway how it handles the BOS token of the first conversation. Refuses a judge that has nothing to ask.
async fn bos_handling(client: &Client, data: &BenchmarkData) -> Result<String> {
    let mut first_items = Vec::new();
    if let Some(ComparisonItem { comparison, rubric, source, .. }) = data.items_to_score().next()
        && let Some(item) = comparison.inputs().into_iter().flat_map(job::to_items).next()
    {
        let rubric = if client.model().judge.is_empty() { None } else { rubric? };
        let rubric = rubric.unwrap_or_default();
        let columns = job::ItemColumns::new(source.as_ref(), &rubric, client.model(), &[]).take(&item);
        first_items.push(Item { rubric, columns, ..item });
    }

    let tokenized = client.tokenize(first_items).await.map_err(explain_client_error)?;
    let first = tokenized.first().and_then(|item| item.conversations.first());
    if let Some(problem) = first.and_then(|conversation| conversation.problem.as_ref())
        && problem.path.starts_with(conversation::RUBRIC_FIELD)
    {
        bail!(
            "the first row: {}; for rows without rubrics, the judge's file needs criteria, as that of `assay judges pairwise` has",
            problem.message
        );
    }
    Ok(first.map(Tokenized::bos).unwrap_or_default().word())
}

/// Returns the comparisons as rows of a job.
fn job_rows(data: &BenchmarkData, reader: RowReader) -> impl Iterator<Item = JobRow<Box<ComparisonItem>>> + use<> {
    // a comparison can span rows, so its second reading comes from a pass of its own, which runs only on demand
    let mut whole_items = data.with_options(reader.options.with_whole_responses()).items_to_score().peekable();

    data.items_to_score().map(move |mut item| {
        let read = reader.read_with(|options| {
            if options == reader.options {
                return to_conversations(&item);
            }
            while whole_items.next_if(|whole| whole.number < item.number).is_some() {}
            to_conversations(whole_items.peek().filter(|whole| whole.place == item.place).unwrap_or(&item))
        });
        let source = item.source.take();
        JobRow::new(Box::new(item), read, source)
    })
}

fn to_conversations(item: &ComparisonItem) -> Conversations {
    let read = Conversations::new(vec![None; item.comparison.responses.len()], item.comparison.inputs());
    Conversations { rubric: item.rubric.clone(), unread: item.unread, ..read }
}

/// Collects the verdicts on the responses of a comparison by criterion.
fn criterion_scores(scores: &[Score]) -> Vec<CriterionScores> {
    let mut criteria = Vec::new();
    for (index, verdict) in scores.iter().take(1).flat_map(|score| &score.criteria).enumerate() {
        let Some(weight) = verdict.weight else { continue };
        let name = if verdict.name.is_empty() { &verdict.text } else { &verdict.name };
        let values = scores.iter().filter_map(|score| score.criteria.get(index)).map(|verdict| verdict.value);
        criteria.push(CriterionScores { name: name.clone(), weight, values: values.collect() });
    }
    criteria
}

// === impl ComparisonSink ===

impl ComparisonSink {
    fn store_scores(&mut self, item: &ComparisonItem, scores: &[Score]) -> job::Result<()> {
        let mut scored = item.scored(scores.iter().map(|score| f64::from(score.score)).collect());
        scored.tokens = scores.iter().map(|score| score.tokens).collect();
        scored.truncated = scores.iter().filter(|score| score.truncated_from.is_some()).count();
        scored.criteria = criterion_scores(scores);
        if let [right, _] = scores
            && let [Verdict { logit: Some(logit), disagreement: Some(disagreement), .. }] = right.criteria[..]
        {
            scored.set_orders(logit.into(), disagreement.into());
        }

        let fingerprint = scores.first().map(|score| score.fingerprint.as_str()).unwrap_or_default();
        self.store.add(scored, fingerprint)
    }

    fn update_progress(&self) {
        self.progress.update(self.store.scored.len() as u64 + self.unscored.count(), &self.stats);
    }
}

impl RowSink for ComparisonSink {
    type Tag = Box<ComparisonItem>;

    fn record_readers(&mut self, readers: &Readers) -> job::Result<()> {
        self.store.expect_readers(readers);
        Ok(())
    }

    fn accept(&mut self, row: ScoredRow<Self::Tag>) -> job::Result<()> {
        let ScoredRow { tag: item, outcomes } = row;
        for outcome in &outcomes {
            self.stats.count(outcome);
        }

        match outcomes.into_iter().collect::<Result<Vec<Score>, _>>() {
            Ok(scores) => self.store_scores(&item, &scores)?,
            Err(failure) => self.unscored.add(BadRow { place: item.place, problem: failure.message }),
        }

        self.update_progress();
        Ok(())
    }

    fn flush(&mut self) -> job::Result<()> {
        // the store writes each comparison at once
        Ok(())
    }
}
