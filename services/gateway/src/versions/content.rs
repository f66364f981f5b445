//! The content of generations. Only replicas can read weights, so they write the digests to the record of a model. A
//! gateway passes questions about a source on.

use std::time::Duration;

use discovery::Incarnation;
use generations::{SourceInspection, WeightsSource};
use proto::v1::{self, ProblemCode as Code};
use runtime::axum::http::HeaderMap;
use tokio::time::{sleep, timeout};

use super::Versions;
use crate::problem::Problem;
use crate::scoring::Backend;

/// Time limit for the answer of a replica. That reads every byte of the files that have changed.
const INSPECTION_TIMEOUT: Duration = Duration::from_secs(600);
/// Interval at which the record is read for an answer.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum number of questions in a record. One whose caller has left stays until others displace it.
const MAX_INSPECTIONS: usize = 3;

// === impl Versions ===

impl Versions {
    /// Asks the replicas for the digest of the files at a source, and returns the first answer.
    pub(super) async fn inspect(
        &self,
        headers: &HeaderMap,
        request: v1::InspectWeightsRequest,
    ) -> Result<v1::InspectWeightsResponse, Problem> {
        let (_, model) = self.authorize(headers, &request.model)?;
        let source = WeightsSource::from_fields(request.source, request.adapter);
        source.check_length().map_err(|reason| Problem::bad_request("source", reason))?;

        let id = Incarnation::random().number() as u64;
        let question = SourceInspection { id, source, wants_base: request.wants_base, answer: None };
        let answer = timeout(INSPECTION_TIMEOUT, self.ask(&model, &question)).await;

        // if this fails, later questions displace it
        let (revision, mut record) = self.read_record(&model).await?;
        record.inspections.retain(|inspection| inspection.id != id);
        self.write_record(&model, revision, &record).await?;

        let message = format!("no replica has read the files within {INSPECTION_TIMEOUT:?}: try again when one runs");
        answer.map_err(|_| Problem::new(Code::Unavailable, message))?
    }

    /// Keeps a question in the record until it has an answer.
    async fn ask(&self, model: &Backend, question: &SourceInspection) -> Result<v1::InspectWeightsResponse, Problem> {
        loop {
            let (revision, mut record) = self.read_record(model).await?;
            match record.inspections.iter().find(|inspection| inspection.id == question.id) {
                Some(SourceInspection { answer: Some(answer), .. }) => return Ok(answer.clone()),
                Some(_) => {}
                None => {
                    record.inspections.drain(..(record.inspections.len() + 1).saturating_sub(MAX_INSPECTIONS));
                    record.inspections.push(question.clone());
                    self.write_record(model, revision, &record).await?;
                }
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}
