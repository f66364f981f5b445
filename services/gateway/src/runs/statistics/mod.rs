//! Statistics of all scores that clients got, including cached ones. They show signs of reward hacking: a rising mean,
//! repeated responses, or groups that the longest response wins. They have no effect on what keys are charged.
//!
//! | module | job |
//! |---|---|
//! | `moments` | the mean, the deviation and the histogram of scores |
//! | `summary` | all figures of a set of scores, with those of responses and groups |
//! | `histogram` | a histogram that fits the range of the scores |
//! | `means`, `verdicts` | the means of parts and of a judge's verdicts |
//! | `checks`, `slope` | the scores of a check, and the reward that they earn within groups |
//! | `singles` | joins responses that arrive alone into groups, for the checks |
//! | `divergence` | the search for a fall of a check, and for evidence of a hack |
//! | `bounds` | scores outside a part's range, and rewards below the fallback |
//! | `repeats` | recognises responses that were scored before |
//! | `curve` | the figures over a run, in a fixed number of points |
//! | `totals` | the figures of the last minutes and of each generation |
//! | `gauges` | the figures of the last minutes as metrics |
//! | `history` | this gateway's share of a run: its totals and its curve |
//! | `stored`, `peers` | the form of a share in the registry, and those of all gateways |
//! | `served` | the generations with which the scores of a run can be compared |
//! | `view` | the whole run |

mod bounds;
mod callers;
mod checks;
mod curve;
mod divergence;
mod gauges;
mod histogram;
mod history;
mod means;
mod moments;
mod peers;
mod repeats;
mod served;
mod singles;
mod slope;
mod stored;
mod summary;
mod totals;
mod verdicts;
mod view;

use std::collections::{BTreeSet, HashMap};
use std::time::{Duration, SystemTime};
use std::{io, mem};

use dispatch::TenantId;
use parking_lot::{Mutex, MutexGuard};
use proto::v1;
use tokio::time::Instant;

pub(crate) use self::bounds::BoundSums;
pub(crate) use self::callers::UsedPin;
pub(crate) use self::checks::CheckSums;
use self::curve::{PointSums, RunPoint};
use self::gauges::ScoreGauges;
use self::history::ScoreHistory;
pub(super) use self::history::{EncodedShare, MAX_RUN_PAUSE};
pub(crate) use self::means::NamedMeans;
use self::peers::PeerShares;
pub(super) use self::peers::ShareAge;
use self::repeats::SeenResponses;
pub(crate) use self::served::{ServedGenerations, ServedRewards};
pub(crate) use self::singles::SingleResponse;
use self::singles::{JoinedGroup, RunCheck, SingleResponses};
pub(super) use self::stored::StoredShare;
use self::summary::ScoreSummary;
use self::totals::RunTotals;
pub(crate) use self::verdicts::VerdictSummary;
pub(crate) use self::view::RunFigures;
use self::view::{RunShare, RunView};
use super::id::RunId;
use super::names::RUN_IDLE_TIMEOUT;
use crate::metrics::Owner;

/// The statistics of all tenants and models.
#[derive(Default)]
pub(crate) struct ScoreStatistics {
    seen: Mutex<SeenResponses>,
    singles: Mutex<SingleResponses>,
    histories: Mutex<HashMap<RunId, ScoreHistory>>,
    gauges: Mutex<ScoreGauges>,
    peers: Mutex<PeerShares>,
    clock: RunClock,
}

/// A clock of seconds since 1970 that never goes back, so that points stay in order.
struct RunClock {
    start: Instant,
    start_seconds: f64,
}

/// The state of a run at this gateway.
pub(super) struct LocalRun {
    pub(super) run: RunId,
    /// The id of its share.
    pub(super) id: String,
    /// A number that changes with its figures.
    pub(super) revision: u64,
    /// True if no further calls are expected.
    pub(super) is_over: bool,
}

/// The scores of one call. All are of one generation.
pub(crate) struct CallScores {
    pub(crate) responses: Vec<ScoredResponse>,
    /// Number of conversations without a score.
    pub(crate) unscored: u64,
    /// The characters of their responses, where those are known.
    pub(crate) unscored_lengths: Vec<usize>,
    pub(crate) verdicts: VerdictSummary,
    pub(crate) parts: NamedMeans,
    pub(crate) part_values: NamedMeans,
    pub(crate) bounds: BoundSums,
    /// The checks whose numbers came with the call.
    pub(crate) checks: Vec<CheckSums>,
    pub(crate) generation: u64,
    /// True if the caller asked for this generation, which need not be the one that is served.
    pub(crate) is_pinned: bool,
    /// None unless the caller's key is pinned.
    pub(crate) key_pin: Option<UsedPin>,
    pub(crate) received: Instant,
}

/// A conversation whose score a client got.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ScoredResponse {
    pub(crate) score: f32,
    /// Number of tokens of the conversation that were scored.
    pub(crate) tokens: u32,
    pub(crate) truncated: bool,
    pub(crate) outline: Outline,
}

/// The facts about a conversation that the statistics need. It holds no text.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Outline {
    /// A hash of the prompt and the response.
    pub(crate) conversation_hash: u64,
    /// None if the response cannot be told from the prompt, as in token ids.
    pub(crate) split: Option<PromptSplit>,
}

/// The prompt and the response of a conversation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct PromptSplit {
    pub(crate) prompt_hash: u64,
    pub(crate) response_characters: usize,
}

/// Maximum number of runs without a name that have statistics. Named runs have as many places of their own.
const MAX_HISTORIES: usize = 1000;
/// Maximum number of curves in a status.
const MAX_REPORTED_CURVES: usize = 8;
/// Time without calls after which a share is stored as complete, however its gateway ends. It exceeds a training step.
const CLOSE_AFTER_SECONDS: f64 = 3600.0;

// === impl ScoreStatistics ===

impl ScoreStatistics {
    /// Records the scores of a call in its `run`, and in the gauges of its `owner`. Several tenants can share
    /// either, but never their responses.
    pub(crate) fn record(&self, tenant: &TenantId, owner: &Owner, run: &RunId, mut call: CallScores) {
        let repeated = self.seen.lock().count_repeated(tenant, run, &call.responses);
        let sums = PointSums {
            summary: ScoreSummary::of_call(&mut call.responses, repeated, &call.unscored_lengths),
            unscored: call.unscored,
            verdicts: mem::take(&mut call.verdicts),
            parts: mem::take(&mut call.parts),
            part_values: mem::take(&mut call.part_values),
            bounds: mem::take(&mut call.bounds),
            checks: mem::take(&mut call.checks),
        };
        let now = self.now();
        let point = RunPoint { sums, generation: call.generation, started_at: now };
        self.gauges.lock().add(owner, &call, point.sums.summary, now);

        let mut histories = self.histories.lock();
        if let Some(history) = histories.get_mut(run)
            && !history.has_ended(now)
        {
            return history.add(&call, &point);
        }

        histories.remove(run);
        if let Some(displaced) = find_displaced(&histories, run, now) {
            histories.remove(&displaced);
        }
        histories.entry(run.clone()).or_insert(ScoreHistory::new(now)).add(&call, &point);
    }

    /// Records the scores that a check has given to responses whose rewards were of this generation and time.
    pub(crate) fn record_check(&self, run: &RunId, generation: u64, check: CheckSums, time: f64) {
        let sums = PointSums { checks: vec![check], ..PointSums::default() };
        if let Some(history) = self.histories.lock().get_mut(run) {
            history.add_late(&RunPoint { sums, generation, started_at: time });
        }
    }

    /// Lets a response wait for the others to its prompt, and records the groups that are complete.
    pub(crate) fn join_single(&self, run: &RunId, check: &str, response: SingleResponse) {
        let joined = self.singles.lock().add(RunCheck { run: run.clone(), name: check.into() }, response, self.now());
        for JoinedGroup { check, generations: [of_reward, of_check], responses, arrived_at } in joined {
            let mut sums = CheckSums::new(&check.name, of_check);
            sums.add_group(&responses);
            self.record_check(&check.run, of_reward, sums, arrived_at);
        }
    }

    /// Returns the seconds since 1970.
    pub(crate) fn now(&self) -> f64 {
        self.clock.start_seconds + self.clock.start.elapsed().as_secs_f64()
    }

    /// Removes the statistics of some runs.
    pub(super) fn forget(&self, is_selected: impl Fn(&RunId) -> bool) {
        self.histories.lock().retain(|run, _| !is_selected(run));
    }
}

/// Returns the run that makes room for a new one, if there is no place left.
///
/// Of runs without a name, that is the idlest. A tenant can make up names, so of named runs it is one that has ended, or
/// else the idlest of the tenant that has the most.
fn find_displaced(histories: &HashMap<RunId, ScoreHistory>, new: &RunId, now: f64) -> Option<RunId> {
    let mut rivals = Vec::from_iter(histories.iter().filter(|(run, _)| run.name.is_some() == new.name.is_some()));
    if rivals.len() < MAX_HISTORIES {
        return None;
    }

    if new.name.is_some() && !rivals.iter().any(|(_, history)| history.has_ended(now)) {
        let mut counts = HashMap::<&str, usize>::new();
        for run in rivals.iter().map(|(run, _)| *run).chain([new]) {
            *counts.entry(&run.tenant).or_default() += 1;
        }
        let most = *counts.values().max()?;
        rivals.retain(|(run, _)| counts[&*run.tenant] == most);
    }
    let idlest = rivals.into_iter().min_by(|(_, a), (_, b)| a.totals.updated_at.total_cmp(&b.totals.updated_at));
    idlest.map(|(run, _)| run.clone())
}

// === whole runs ===

impl ScoreStatistics {
    fn view(&self, run: &RunId) -> Option<RunView> {
        // calls do not wait while the shares are joined
        let own = self.histories.lock().get(run).map(|own| (own.id.clone(), own.totals.clone(), own.curve.clone()));
        let peers = self.peers();
        let mut shares = peers.of_run(run, own.as_ref().map(|(id, ..)| id));
        if let Some((_, totals, curve)) = &own {
            let points = curve.points.iter().collect();
            let gateway = &peers.own_gateway;
            shares.push(RunShare { gateway, is_live: true, is_unreachable: false, totals, points });
        }
        RunView::new(shares, self.now())
    }

    /// Returns the curves and the histogram of a run.
    pub(crate) fn figures(&self, run: &RunId) -> RunFigures {
        self.view(run).map(|view| view.figures()).unwrap_or_default()
    }

    /// Returns the totals of a run, and the verdicts of its checks.
    pub(super) fn status(&self, run: &RunId, served: Option<&ServedGenerations>) -> v1::RunStatus {
        self.view(run).map(|view| view.status(run, served)).unwrap_or_default()
    }

    /// Returns the runs of all gateways, in order. Of those that differ only in their pin, an active one without a pin
    /// comes first, and then the one that was active last.
    pub(crate) fn all_runs(&self) -> Vec<RunId> {
        let now = self.now();
        let mut shares = Vec::new();
        let mut add = |run: &RunId, totals: &RunTotals| {
            let idle = Duration::try_from_secs_f64(now - totals.updated_at).unwrap_or_default();
            let is_preferred = run.pin.is_empty() && idle < RUN_IDLE_TIMEOUT;
            shares.push((RunId { pin: String::new(), ..run.clone() }, !is_preferred, idle, run.clone()));
        };
        self.histories.lock().iter().for_each(|(run, history)| add(run, &history.totals));
        self.peers().shares.values().for_each(|share| add(&share.head.run, &share.head.totals));
        shares.sort();

        let mut seen = BTreeSet::new();
        shares.into_iter().map(|(.., run)| run).filter(|run| seen.insert(run.clone())).collect()
    }

    /// Returns the runs that have had scores at any gateway in the last ten minutes, once for each pin of their keys.
    pub(crate) fn recent_callers(&self) -> BTreeSet<(RunId, Option<UsedPin>)> {
        let now = self.now();
        let mut found = BTreeSet::new();
        let mut add = |run: &RunId, totals: &RunTotals| {
            let recent = totals.callers.iter().filter(|caller| caller.is_recent(now));
            found.extend(recent.map(|caller| (run.clone(), caller.pin.clone())));
        };
        self.histories.lock().iter().for_each(|(run, history)| add(run, &history.totals));
        self.peers().shares.values().for_each(|share| add(&share.head.run, &share.head.totals));
        found
    }

    /// Fills in the statistics of these rows. Only the rows that were active last get their curves.
    pub(super) fn fill_in(&self, rows: &mut [v1::Usage], served: &ServedRewards) {
        let mut latest = Vec::new();
        for row in rows {
            let Some(view) = self.view(&RunId::of_row(row)) else {
                continue;
            };
            row.lately = Some(view.recent.to_spread(view.generation));
            row.generations = view.generations.to_spreads();
            row.run = Some(view.status(&RunId::of_row(row), served.get(&row.model)));

            latest.push((view, row));
            latest.sort_by(|(a, _), (b, _)| b.updated_at.total_cmp(&a.updated_at));
            latest.truncate(MAX_REPORTED_CURVES);
        }
        for (view, row) in latest {
            row.curve = view.curve.to_points();
        }
    }
}

// === sharing ===

impl ScoreStatistics {
    pub(crate) fn peers(&self) -> MutexGuard<'_, PeerShares> {
        self.peers.lock()
    }

    /// Returns the runs that have not ended at this gateway.
    pub(super) fn local_runs(&self) -> Vec<LocalRun> {
        let now = self.now();
        let histories = self.histories.lock();
        let running = histories.iter().filter(|(_, history)| !history.has_ended(now));
        let describe = |(run, history): (&RunId, &ScoreHistory)| LocalRun {
            run: run.clone(),
            id: history.id.clone(),
            revision: history.revision,
            is_over: now - history.totals.updated_at >= CLOSE_AFTER_SECONDS,
        };
        running.map(describe).collect()
    }

    /// Returns the running runs of all gateways that may need a warning, each with its revision here.
    pub(super) fn watched_runs(&self) -> HashMap<RunId, u64> {
        let now = self.now();
        let mut runs = HashMap::new();
        for StoredShare { head, may_warn, .. } in self.peers().shares.values() {
            if *may_warn && now - head.totals.updated_at < MAX_RUN_PAUSE.as_secs_f64() {
                runs.insert(head.run.clone(), 0);
            }
        }
        for (run, history) in &*self.histories.lock() {
            if !history.has_ended(now) && history.curve.may_warn() {
                runs.insert(run.clone(), history.revision);
            }
        }
        runs
    }

    /// Returns this gateway's share of a run.
    pub(super) fn encode(&self, run: &RunId, is_closed: bool) -> io::Result<EncodedShare> {
        let gateway = self.peers().own_gateway.clone();
        let process = self.peers().own_process.clone();
        self.histories.lock().get_mut(run).ok_or(io::ErrorKind::NotFound)?.encode(run, gateway, process, is_closed)
    }
}

impl Default for RunClock {
    fn default() -> Self {
        Self {
            start: Instant::now(),
            start_seconds: SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs_f64(),
        }
    }
}

#[cfg(test)]
mod tests;
