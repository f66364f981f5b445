//! Gets the score of each part for each response of the pairs: from the reward, or from files.

use std::collections::HashMap;
use std::mem;
use std::path::PathBuf;

use anyhow::{Result, anyhow, ensure};
use conversation::{ColumnNames, Conversations, find_column_in_any_case};
use fit::RankedGroup;
use job::{JobRow, RowResults, RowSink, ScoreSet, ScoreStats, ScoredFile, ScoredRow};
use records::{BadRow, BadRows, Columns, Comparison, Row, RowLocation, Rows, Unparsed};
use reward::{RewardIdentity, RewardPart, ScoreSource, check_readable, read_numbers};

use super::args::Calibrate;
use super::changes::check_same_parts;
use crate::args::ScoringArgs;
use crate::research::pair_columns::PairColumnArgs;
use crate::score::{ConnectionPlan, ExplainedError, Progress, row_reader};
use crate::settings::RewardFile;
use crate::sources;

/// The scores of all rows.
pub(super) struct PartScores<'a> {
    parts: &'a [RewardPart],
    rows: Vec<RowScores>,
    pub(super) bad_rows: BadRows,
    /// The identity of the reward that gave them, if that is known.
    pub(super) identity: Option<RewardIdentity>,
}

struct RowScores {
    ranking: Ranking,
    /// Shape: `[parts, responses]`.
    scores: Vec<Vec<Option<f32>>>,
    /// The reason why a score is missing.
    problem: Option<String>,
}

/// The preference in a row.
struct Ranking {
    place: RowLocation,
    chosen: usize,
    /// None if the row has only scores.
    prompt_hash: Option<u64>,
}

struct ScoreSink<'a, 'b> {
    scores: &'a mut PartScores<'b>,
    stats: ScoreStats,
    progress: Progress,
}

const RESTART_ADVICE: &str = "start the server again with this reward file, or leave out --endpoint";

// === impl PartScores ===

impl<'a> PartScores<'a> {
    pub(super) fn new(parts: &'a [RewardPart]) -> Self {
        Self { parts, rows: Vec::new(), bad_rows: BadRows::default(), identity: None }
    }

    /// Scores the pairs with the reward of a file.
    pub(super) async fn compute(&mut self, args: &Calibrate, file: &RewardFile) -> Result<()> {
        ensure!(!args.scoring.remote.mixed_versions, "--mixed-versions: scores of two versions cannot be calibrated");
        sources::check_splits(&args.files, &Vec::new)?;
        let files = sources::files(&args.files, &args.scoring.hub.options())?;
        let reward = &file.reward.name;
        let scoring = if args.scoring.remote.has_endpoint() {
            ScoringArgs { model: Some(reward.to_owned()), ..args.scoring.clone() }
        } else {
            args.scoring.with_reward(&args.reward)?
        };
        let plan = ConnectionPlan::new(&scoring, &scoring.spec())?.with_long_conversations();
        let (client, mut connection) = plan.connect().await.map_err(advise_for_file)?;
        ensure!(
            client.model().parts.iter().eq(self.parts.iter().map(|part| &part.name)),
            "the served reward {reward} has other parts than its file: {RESTART_ADVICE}"
        );
        self.identity = client.reward_identity();
        self.check_parts(args, file, RESTART_ADVICE)?;

        let reader = row_reader(&client, args.columns.names().pairs);
        let columns = args.columns.columns(reader.options);
        let is_countable = files.iter().all(|file| file.is_file());
        let length = is_countable.then(|| read_rows(files.clone(), reader.names.clone()).count() as u64);
        let parts = self.parts.to_vec();
        let rows = read_rows(files, reader.names.clone()).map(move |row| {
            match row.and_then(|row| Ok((read_pair(&row, &columns, &parts)?, row))) {
                Ok((pair, row)) => JobRow::new(Ok(Ranking::new(&row, Some(&pair))), reader.read(&row), Some(row)),
                Err(bad_row) => JobRow::new(Err(bad_row), Conversations::new(Vec::new(), Vec::new()), None),
            }
        });

        let progress = Progress::new(length, connection.counters());
        let mut sink = ScoreSink { scores: self, stats: ScoreStats::default(), progress };
        let result = connection.run(client, rows, &mut sink).await;
        sink.progress.finish();
        result?;
        connection.shut_down().await;
        Ok(())
    }

    /// Reads the files of `--scores`.
    pub(super) fn read(&mut self, args: &Calibrate, file: &RewardFile) -> Result<()> {
        sources::check_splits(&args.scores, &Vec::new)?;
        let files = sources::files(&args.scores, &args.scoring.hub.options())?;
        let set = ScoreSet::open(files);
        if let Some(manifest) = set.files().find_map(|file| file.manifest.as_ref()) {
            set.check()?;
            self.identity.clone_from(&manifest.header.reward);
        }
        self.check_parts(args, file, "score the rows again")?;

        let mut messages = args.scoring.limits.messages;
        args.reward.policy.apply_to(&mut messages.policy_format, &args.scoring.hub.options())?;
        for file in set.files() {
            let scored = ScoredFile::new(file, &args.columns.column, messages.policy_format);
            let columns = PairColumnArgs { column: scored.names.pairs.clone() }.columns(scored.options);
            for row in scored.rows()? {
                self.add(row?.and_then(|row| self.read_row(&row, &scored, &columns)));
            }
        }
        Ok(())
    }

    fn check_parts(&self, args: &Calibrate, file: &RewardFile, remedy: &str) -> Result<()> {
        let Some(scored) = &self.identity else { return Ok(()) };
        check_same_parts(file, scored, &args.scoring).map_err(|change| anyhow!("{change}: {remedy}"))
    }

    fn read_row(&self, row: &Row, scored: &ScoredFile<'_>, columns: &Columns) -> Result<RowScores, BadRow> {
        let scores = self.parts.iter().map(|part| stored_scores(row, part)).collect::<Result<_, _>>()?;
        let pair = match read_pair(row, columns, self.parts) {
            Err(bad_row) if row.find_column(&columns.chosen).is_some() => return Err(bad_row),
            Err(_) if scored.file.has_unranked_rows() || Conversations::are_unranked(row, &scored.names) => {
                return Err(row.error(
                    "the scores are of samples without preferences: score rows with chosen and rejected, such as \
                     pairs that people or a verifier have ranked",
                ));
            }
            pair => pair.ok(),
        };
        Ok(RowScores { ranking: Ranking::new(row, pair.as_ref()), scores, problem: None })
    }

    fn add(&mut self, row: Result<RowScores, BadRow>) {
        match row {
            Ok(row) => self.rows.push(row),
            Err(bad_row) => self.bad_rows.add(bad_row),
        }
    }

    /// Returns the models and the other parts that any row has, and the rows that have all of those.
    pub(super) fn complete_groups(&mut self) -> (Vec<RewardPart>, Vec<RankedGroup>) {
        let rows = mem::take(&mut self.rows);
        let is_used = |(index, part): &(usize, &RewardPart)| {
            let is_model = part.source == ScoreSource::Model;
            is_model || rows.iter().any(|row| row.scores[*index].iter().any(Option::is_some))
        };
        let used: Vec<_> = self.parts.iter().enumerate().filter(is_used).collect();

        // hashes may differ between releases, and the folds must not
        let mut first_rows = HashMap::new();
        let mut groups = Vec::new();
        for (number, row) in (0..).zip(rows) {
            let prompt = row.ranking.prompt_hash.map_or(number, |hash| *first_rows.entry(hash).or_insert(number));
            match row.by_response(&used) {
                Ok(scores) => groups.push(RankedGroup { scores, chosen: row.ranking.chosen, prompt }),
                Err(problem) => self.bad_rows.add(BadRow { place: row.ranking.place, problem }),
            }
        }
        (used.into_iter().map(|(_, part)| part.clone()).collect(), groups)
    }
}

/// Replaces the advice to name a served model, because the name is that of the reward's file here.
fn advise_for_file(error: anyhow::Error) -> anyhow::Error {
    match error.downcast_ref() {
        Some(ExplainedError { error: unknown @ client::Error::Model { .. }, .. }) => {
            anyhow!("{unknown}: give --reward the file of a served reward, or leave out --endpoint")
        }
        _ => error,
    }
}

fn read_rows(files: Vec<PathBuf>, names: ColumnNames) -> impl Iterator<Item = Result<Row, BadRow>> {
    Rows::chain_files(files.into_iter().map(move |file| Rows::open_with_names(&file, &names))).map(Unparsed::parse)
}

/// Reads the preference in a row. A column that cannot be read must not pass for one that the pairs lack.
fn read_pair(row: &Row, columns: &Columns, parts: &[RewardPart]) -> Result<Comparison, BadRow> {
    let pair = Comparison::from_row(row, columns)?;
    records::check_prompt(row, &pair, columns)?;
    for name in parts.iter().filter_map(|part| part.source.column()) {
        let cell = find_column_in_any_case(row.text().as_bytes(), name);
        check_readable(&read_numbers(cell.as_ref(), pair.responses.len()), name)
            .map_err(|problem| row.error(problem))?;
    }
    Ok(pair)
}

fn stored_scores(row: &Row, part: &RewardPart) -> Result<Vec<Option<f32>>, BadRow> {
    let results = RowResults::new(row);
    let mut scores = results.numbers(&format!("part_scores.{}", part.name))?;
    if scores.iter().all(Option::is_none) {
        scores = results.numbers(&part.name)?;
    }
    Ok(scores.into_iter().map(|score| score.map(|score| score as f32).filter(|score| score.is_finite())).collect())
}

// === impl RowScores ===

impl RowScores {
    /// Returns the scores of these parts as `[responses, parts]`.
    fn by_response(&self, parts: &[(usize, &RewardPart)]) -> Result<Vec<Vec<f32>>, String> {
        let responses = self.scores.iter().map(Vec::len).max().unwrap_or_default();
        if responses <= self.ranking.chosen {
            let problem = "expected part_scores, or a list under the name of each part, for at least two responses";
            return Err(self.problem.clone().unwrap_or_else(|| problem.to_owned()));
        }

        let mut scores = vec![Vec::with_capacity(parts.len()); responses];
        for (response, of_response) in scores.iter_mut().enumerate() {
            for (index, part) in parts {
                let Some(&Some(score)) = self.scores[*index].get(response) else {
                    let lacks = format!("response {} has no score of the part {}", response + 1, part.name);
                    return Err(self.problem.iter().fold(lacks, |lacks, problem| format!("{lacks} ({problem})")));
                };
                of_response.push(score);
            }
        }
        Ok(scores)
    }
}

// === impl Ranking ===

impl Ranking {
    fn new(row: &Row, pair: Option<&Comparison>) -> Self {
        let chosen = pair.map_or(1, |pair| pair.chosen);
        Self { place: row.place().clone(), chosen, prompt_hash: pair.map(Comparison::prompt_hash) }
    }
}

// === impl ScoreSink ===

impl RowSink for ScoreSink<'_, '_> {
    type Tag = Result<Ranking, BadRow>;

    fn accept(&mut self, ScoredRow { tag, outcomes }: ScoredRow<Self::Tag>) -> job::Result<()> {
        let mut scores = vec![Vec::new(); self.scores.parts.len()];
        for outcome in &outcomes {
            self.stats.count(outcome);
            for (index, of_part) in scores.iter_mut().enumerate() {
                of_part.push(job::part_scores(outcome).get(index).and_then(|part| part.score));
            }
        }

        let problem = outcomes.into_iter().find_map(Result::err).map(|failure| failure.message);
        self.scores.add(tag.map(|ranking| RowScores { ranking, scores, problem }));
        self.progress.update(self.scores.rows.len() as u64 + self.scores.bad_rows.count(), &self.stats);
        Ok(())
    }

    fn flush(&mut self) -> job::Result<()> {
        Ok(())
    }
}
