//! Scores groups with the models of checks: after their rewards, a few at a time, and with a small weight in the queue.
//!
//! Their tokens count in the usage, and not in the limits of the key. There they could delay or fail a reward.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use futures_util::{StreamExt as _, stream};
use proto::v1::ReplicaKind;
use protocol::ReadoutKind;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::ScoringService;
use super::answer::Answer;
use super::check_queue::{CheckJob, CheckQueue};
use super::input::RewardMember;
use super::model::Model;
use super::model_options::ModelOptions;
use super::named_reward::ModelCheck;
use super::sample_row::CheckScores;
use super::watch::AnsweredCall;
use crate::problem::Problem;

/// Time after its reward for which a group waits for its turn. It then has as long again for its scores.
const MAX_WAIT: Duration = Duration::from_secs(300);
/// Number of a tenant's responses that a check scores at a time for each replica. A new reward may wait for these.
const RESPONSES_PER_REPLICA: usize = 8;
/// The same for each URL of an engine, which writes many critiques in the time of one.
const RESPONSES_PER_URL: usize = 128;

impl ScoringService {
    /// Starts a task for each reward with such checks.
    pub(crate) fn start_checks(self: &Arc<Self>, stop: &CancellationToken) {
        for reward in self.check_queues.keys() {
            let task = self.draining.clone().run_until_cancelled_owned(Arc::clone(self).run_checks(reward.clone()));
            tokio::spawn(stop.clone().run_until_cancelled_owned(task));
        }
    }

    async fn run_checks(self: Arc<Self>, reward: String) {
        let queue = &self.check_queues[&reward];
        let jobs = stream::unfold((), |()| async { Some((queue.pop().await?, ())) });
        jobs.for_each_concurrent(None, |job| self.check_group(queue, job)).await;
    }

    /// Scores a group with each of its checks, and then offers it as a sample.
    async fn check_group(&self, queue: &CheckQueue, job: CheckJob) {
        let CheckJob { caller, options, inputs, raw, run, tickets, time } = &job;
        let call = AnsweredCall { runs: &self.runs, run, caller, options, inputs, raw };
        let group = Vec::from_iter(0..inputs.len());

        let (job, call, group) = (&job, &call, &group);
        let checks = tickets.iter().map(|ticket| async move {
            let ModelCheck { definition, model, .. } = &options.reward.checks[ticket.check];
            let name = &definition.name;
            let scores = match self.score_check(queue, job, ticket.check).await {
                Ok(answers) => CheckScores { name, problem: first_problem(&answers, model), answers },
                Err(problem) => CheckScores { name, problem, answers: Vec::new() },
            };
            call.record_check(group, &scores);
            scores
        });
        call.offer_sample(group, *time, &join_all(checks).await);
    }

    /// Returns the answers of a check, or the reason why it has none.
    async fn score_check(&self, queue: &CheckQueue, job: &CheckJob, index: usize) -> Result<Vec<Vec<Answer>>, String> {
        let check = &job.options.reward.checks[index];
        let model = &check.model;
        let backend = &model.backend;
        if self.accounts.authorize(job.caller.key.as_ref(), &backend.name, None).is_err() {
            return Err(format!("the key may not use the model {}", backend.name));
        }
        let ready = backend.runner.serving().ready;
        if ready == 0 {
            return Err(format!("no replica of {} is ready", backend.name));
        }
        let waited = Duration::try_from_secs_f64(self.runs.statistics.now() - job.time).unwrap_or_default();
        let capacity =
            ready * if backend.kind == ReplicaKind::Engine { RESPONSES_PER_URL } else { RESPONSES_PER_REPLICA };
        let wait_for_turn = queue.take_turn(index, job, capacity);
        let Ok(_turn) = timeout(MAX_WAIT.saturating_sub(waited), wait_for_turn).await else {
            return Err(format!(
                "the devices of {} are busy or hang: lower the share, or give it replicas of its own",
                backend.name
            ));
        };

        let options = ModelOptions::new(model, &job.options.as_reward_options(), ReadoutKind::Score)
            .map_err(|problem| problem.to_string())?;
        let inputs = job.inputs.iter().map(|input| match input.for_member(RewardMember::Check(index)) {
            input if check.has_same_tokens => input,
            input => input.to_messages(options.encoding.messages.reading(), "the check has another tokenizer"),
        });

        let caller = job.caller.for_check(self.default_timeout.max(MAX_WAIT));
        // boxed, so that a group that waits does not carry its state
        let scored =
            Box::pin(self.score_with_one_version(&caller, &options, &inputs.collect(), &self.call_lane(false))).await;
        let (mut draft, _) = scored.map_err(|problem| describe(&problem, model))?;
        self.record_usage(&job.caller, model, &draft.answers);
        draft.combine(options.scorer());
        Ok(draft.answers)
    }
}

fn first_problem(answers: &[Vec<Answer>], model: &Model) -> String {
    answers
        .iter()
        .flatten()
        .find_map(|answer| answer.result.as_ref().err())
        .map(|problem| describe(problem, model))
        .unwrap_or_default()
}

/// The message of a problem may quote a conversation, and this text is stored.
fn describe(problem: &Problem, model: &Model) -> String {
    format!("its model answers {}; for the reason, score a row with the model {}", problem.code.word(), model.name)
}
