//! The form in which the registry holds one gateway's share of a run: gzipped JSON, whose names are a file format.
//!
//! A curve is too large to write every few seconds. So it is sealed from time to time, and a small head has the points
//! since then. A run is sealed when it has grown by a sixteenth, which happens ever more rarely.

use std::io::{self, Read as _, Write as _};

use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::curve::RunCurve;
use super::totals::RunTotals;
use crate::runs::id::RunId;

/// The calls of a run that one process has answered.
pub(crate) struct StoredShare {
    pub(crate) head: ShareHead,
    pub(super) sealed: RunCurve,
    pub(super) may_warn: bool,
}

/// The part of a share that every write replaces.
#[derive(Deserialize, Serialize)]
pub(crate) struct ShareHead {
    pub(super) run: RunId,
    /// The name and the address of the gateway.
    pub(super) gateway: String,
    /// The incarnation of its process. Gateways of 0.11.0 leave it out.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) process: Option<String>,
    /// True if the gateway has shut down or the run has long been idle, so that nothing is missing.
    pub(super) is_closed: bool,
    pub(super) totals: RunTotals,
    pub(super) tail: RunCurve<TAIL_POINTS>,
}

pub(super) const TAIL_POINTS: usize = 8;
/// Maximum size of the JSON of a curve. One with the most parts, criteria and checks has a third of it.
const MAX_JSON_BYTES: u64 = 4 << 20;

impl StoredShare {
    /// Reads a share.
    pub(crate) fn decode(head: &[u8], sealed: &[u8]) -> io::Result<Self> {
        let head: ShareHead = decode(head)?;
        let sealed: RunCurve = decode(sealed)?;
        Ok(Self { may_warn: head.tail.may_warn() || sealed.may_warn(), head, sealed })
    }
}

pub(super) fn encode(value: &impl Serialize) -> io::Result<Vec<u8>> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
    encoder.write_all(&serde_json::to_vec(value)?)?;
    encoder.finish()
}

fn decode<T: DeserializeOwned>(bytes: &[u8]) -> io::Result<T> {
    let mut json = Vec::new();
    GzDecoder::new(bytes).take(MAX_JSON_BYTES).read_to_end(&mut json)?;
    Ok(serde_json::from_slice(&json)?)
}
