//! The rules of a model's record in the registry, as functions over values: which generations replicas hold, which files
//! these stand for, and which one gateways serve. Gateways and shards add the registry, the files and the clock, so the
//! simulation runs the same rules.
//!
//! | module | job | used by |
//! |---|---|---|
//! | `record`, `stored` | the record, and its form in the registry | both |
//! | `observed` | sum up the versions that replicas hold | gateways |
//! | `change` | make the change that a command asks for | gateways |
//! | `replacing` | make the steps of a replacement | gateways |
//! | `describe` | describe the versions to clients | gateways |
//! | `content` | tie a generation to the digest of its files | both |
//! | `edits` | notice that the settings have changed since a promotion | both |
//! | `wanted` | choose the versions that a replica loads, checks and unloads | shards |

mod change;
mod content;
mod describe;
mod edits;
mod observed;
mod record;
mod replacing;
mod stored;
mod wanted;

pub use self::change::{RecordChange, action_name, add_to_history};
pub use self::content::{
    ContentError, add_content, check_content, check_pinned, find_content, is_pinned, set_encoding,
};
pub use self::describe::describe_versions;
pub use self::edits::{find_ignored, is_edited, note_configured};
pub use self::observed::{Observed, ObservedVersion};
pub use self::record::{ModelRecord, SourceInspection, VersionSource, WeightsContent, WeightsSource};
pub use self::replacing::{ReplacementDriver, is_replacing};
pub use self::wanted::{HostPlan, WantedVersions, source_to_check, wanted_versions};
