//! The requests with which tenants flood a cluster.

use std::sync::atomic::{AtomicU64, Ordering};

use proto::v1 as wire;
use tonic::Request;
use wire::item::Input;

/// Tokens of a conversation. 10,000 of them can be computed before the default deadline.
pub(super) const CONVERSATION_TOKENS: u64 = 32;

/// Returns a conversation that shares no prefix with others.
pub(super) fn unique_conversation() -> wire::Item {
    static SEED: AtomicU64 = AtomicU64::new(1);
    let seed = SEED.fetch_add(1, Ordering::Relaxed);
    let id = |position: u64| 10 + ((seed * 1_000_003 + position).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 33) % 700;
    let ids = (0..CONVERSATION_TOKENS).map(|position| id(position) as u32).collect();
    wire::Item::from(Input::TokenIds(wire::TokenIds { ids }))
}

pub(super) fn tenant_request<T>(tenant: &'static str, message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert("x-assay-tenant", tenant.parse().unwrap());
    request
}
