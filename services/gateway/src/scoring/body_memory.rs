//! The memory for the content of an HTTP body.
//!
//! The server reserves enough for the worst texts of the body's size, and a body with many values gets more here. Once
//! the call is tokenized, it keeps only what it has taken. A long rollout then has about twice its size.

use std::sync::Arc;

use parking_lot::Mutex;
use runtime::axum::http::HeaderMap;
use runtime::server::{BodyReservation, Permit, Refused};
use tokio::time::{Instant, timeout_at};

use super::ScoringService;
use super::input::ScoreInput;
use crate::problem::Problem;
use crate::tokenizers::MEMORY_LIMIT;

/// The reservations of a body.
pub(crate) struct BodyMemory {
    reservation: BodyReservation,
    /// The further reservation of a body with many values.
    json_permit: Option<Mutex<Permit>>,
    body_bytes: usize,
    /// Memory of the parsed body beyond its texts.
    json_bytes: usize,
}

/// Bytes for the parsed JSON of all HTTP bodies. One tenant gets half, which is enough for the largest call.
pub(super) const JSON_MEMORY: usize = 2 * MEMORY_LIMIT;
/// Bytes of parsed JSON that need no reservation, because the call itself takes about as much.
const MAX_UNRESERVED_BYTES: usize = 4 << 10;
/// Parsed JSON up to this multiple of a body is covered by the reservation of the body.
const MAX_UNRESERVED_FACTOR: usize = 4;

// === impl ScoringService ===

impl ScoringService {
    /// Waits until the tenant of a request may hold its body as parsed JSON.
    pub(crate) async fn reserve_json(
        &self,
        reservation: BodyReservation,
        headers: &HeaderMap,
        body: &[u8],
        deadline: Instant,
    ) -> Result<Arc<BodyMemory>, Problem> {
        let body_bytes = body.len();
        let json_bytes = proto::estimate_json_bytes(body);

        let permit = if json_bytes <= MAX_UNRESERVED_BYTES + MAX_UNRESERVED_FACTOR * body_bytes {
            Ok(None)
        } else if json_bytes > MEMORY_LIMIT {
            Err(Refused::TooHeavy { bytes: body_bytes, weight: json_bytes })
        } else {
            let pending = self.json_memory.reserve_for_tenant(&self.accounts.memory_tenant(headers), json_bytes);
            timeout_at(deadline, pending).await.map_err(|_| Refused::Full)
        };
        let permit = permit.inspect_err(Refused::count).map_err(|refused| Problem::from(&refused))?;
        Ok(Arc::new(BodyMemory { reservation, json_permit: permit.map(Mutex::new), body_bytes, json_bytes }))
    }
}

// === impl BodyMemory ===

impl BodyMemory {
    /// Releases all memory but that of these inputs and of their tokens.
    pub(super) fn shrink(&self, inputs: &[ScoreInput], token_bytes: usize) {
        // the call may also keep fields that are in no input, such as a rubric
        let text_bytes = inputs.iter().map(ScoreInput::stored_bytes).sum::<usize>().max(self.body_bytes);
        // token ids are no longer values of JSON
        let ids: usize = inputs.iter().map(ScoreInput::given_token_ids).sum();
        let json_bytes = self.json_bytes.saturating_sub(ids * proto::VALUE_BYTES);

        self.reservation.shrink(text_bytes + json_bytes + token_bytes);
        if let Some(permit) = &self.json_permit {
            permit.lock().shrink(json_bytes);
        }
    }
}
