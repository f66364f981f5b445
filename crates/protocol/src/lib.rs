//! Values of the inner protocol that gateways and replicas share: ids of steps and pieces, partial logits, and the
//! rules for adding them up to a score. This crate has no I/O.
//!
//! | module | contents |
//! |---|---|
//! | `promise` | the checks that partial logits must pass before they are added up to a score |
//! | `partials` | partial logits and checksums of ranks |
//! | `names` | ids of steps and pieces, and a gateway's demand |
//! | `readout` | what is read of a conversation, and where |
//! | `answer` | answers of a replica |
//! | [`checksum`] | checksums that all ranks must agree on |
//! | `fingerprints` | fingerprints of a replica's model and adapters |
//! | `prefix` | common prefixes of token sequences |
//! | `versions` | versions of the inner protocol |
//! | [`registry`] | registry keys of a replica |
//! | `turns` | the order of large and small requests of a tenant |

mod answer;
pub mod checksum;
mod fingerprints;
mod names;
mod partials;
mod prefix;
mod promise;
mod readout;
pub mod registry;
mod turns;
mod versions;

pub use self::answer::{ReplicaAnswer, Reply};
pub use self::checksum::Checksum;
pub use self::fingerprints::Fingerprints;
pub use self::names::{Demand, Piece, PieceId, Stamp, Tag, Tail};
pub use self::partials::{Misshapen, Partial, Partials};
pub use self::prefix::{SHORTEST_SHARE, common_prefix, shared_prefix};
pub use self::promise::{Disagreement, Expected, Outputs, RankStep, add_up};
pub use self::readout::{Readout, ReadoutKind};
pub use self::turns::{RequestOrder, RequestPosition, Size};
pub use self::versions::{NoCommonVersion, Versions};
