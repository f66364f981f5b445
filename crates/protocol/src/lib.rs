//! Values of the inner protocol that gateways and replicas share: ids of steps and pieces, partial logits, and the
//! rules for adding them up to a score. This crate has no I/O.
//!
//! | module | contents |
//! |---|---|
//! | `sum` | the checks that partial logits must pass before they are added up to a score |
//! | `partials` | partial logits and checksums of ranks |
//! | `ids` | ids of steps and pieces |
//! | `piece` | pieces of work, and a gateway's demand |
//! | `readout` | the values that are read of a conversation, and their positions |
//! | `labels` | the outputs of a language model that is read at its labels |
//! | `answer` | answers of a replica |
//! | [`checksum`] | checksums that all ranks must agree on |
//! | `known_answer` | a conversation whose score a replica or an engine must reproduce |
//! | `rounding` | the differences between scores that rounding explains |
//! | `fingerprints` | fingerprints of a replica's model and adapters |
//! | `prefix` | common prefixes of token sequences, and their pages |
//! | `announcement` | the prefixes that a replica holds |
//! | `cost` | the cost of tokens, with attention's share |
//! | `versions` | versions of the inner protocol |
//! | [`registry`] | registry keys of a replica |
//! | `weight` | the weights of tenants and checks |
//! | `request_order` | the order of large and small requests of a tenant |

mod announcement;
mod answer;
pub mod checksum;
mod cost;
mod fingerprints;
mod ids;
mod known_answer;
mod labels;
mod partials;
mod piece;
mod prefix;
mod readout;
pub mod registry;
mod request_order;
mod rounding;
mod sum;
mod versions;
mod weight;

pub use self::announcement::{PrefixChanges, empty_prefix_key};
pub use self::answer::{ReplicaAnswer, Reply};
pub use self::cost::CostModel;
pub use self::fingerprints::Fingerprints;
pub use self::ids::{PieceId, Stamp, Tag};
pub use self::known_answer::{Agreement, KnownAnswer, KnownAnswers};
pub use self::labels::{LABEL_OUTPUTS, LabelLogits, MAX_LABELS, VOCAB_PARTS, parts_of_rank, vocab_part};
pub use self::partials::{Partial, Partials, ShapeMismatch};
pub use self::piece::{Demand, Piece, Tail};
pub use self::prefix::{
    MIN_SHARED_PREFIX, PAGE_TOKENS, common_prefix, empty_prefix_digest, page_digests, shared_prefix,
};
pub use self::readout::{Readout, ReadoutKind};
pub use self::request_order::{RequestOrder, RequestPosition, SizeClass};
pub use self::rounding::{Precision, ScoreErrors};
pub use self::sum::{Disagreement, Expected, Outputs, RankStep, add_up};
pub use self::versions::{NoCommonVersion, Versions};
pub use self::weight::Weight;
