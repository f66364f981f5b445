//! Registry keys of replicas. All are in one folder, so that gateways learn of every change in the same order.
//!
//! | key | value |
//! |---|---|
//! | `replicas/<replica>/ranks/<rank>` | the record of a rank |
//! | `replicas/<replica>/epoch` | the open epoch |
//! | `replicas/<replica>/sleepers/<rank>` | the record of a process whose model has slept, under its first rank |
//! | `replicas/=models/<model>` | the weights that the replicas of a model hold |
//! | `replicas/=holds/<model>` | the version that gateways stay with. Shards do not watch it |

/// The folder of all replicas.
pub const REPLICAS: &str = "replicas";

/// The folder in which each gateway has a record of the generations that it serves.
pub const GATEWAYS: &str = "gateways";

/// The folder in which one leader claims each result of a canary, as `canaries/<fingerprint>-<tokens>/<digest>`.
pub const CANARIES: &str = "canaries";

/// The meaning of a key below [`REPLICAS`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReplicaKey<'a> {
    /// The record of a rank.
    Rank {
        /// The replica's name.
        replica: &'a str,
        /// The rank's number.
        rank: u32,
    },
    /// The open epoch of a replica.
    Epoch {
        /// The replica's name.
        replica: &'a str,
    },
    /// The record of a process whose model has slept.
    Sleeper,
    /// The record of the weights that the replicas of a model hold.
    Model,
    /// The record of the version that gateways stay with.
    Hold,
}

/// The folder of the records of models. No replica can have this name.
const MODELS: &str = "=models";
/// The same for the holds of models.
const HOLDS: &str = "=holds";

/// Returns the folder of a replica.
pub fn replica(replica: &str) -> String {
    format!("{REPLICAS}/{replica}")
}

/// Returns the key of a rank.
pub fn rank(replica: &str, rank: u32) -> String {
    format!("{REPLICAS}/{replica}/ranks/{rank}")
}

/// Returns the key of a replica's epoch.
pub fn epoch(replica: &str) -> String {
    format!("{REPLICAS}/{replica}/epoch")
}

/// Returns the key of a process whose model has slept.
pub fn sleeper(configured_replica: &str, first_rank: usize) -> String {
    format!("{REPLICAS}/{configured_replica}/sleepers/{first_rank}")
}

/// Returns the folder of the records of all models.
pub fn models() -> String {
    format!("{REPLICAS}/{MODELS}")
}

/// Returns the key of a model's record.
pub fn model(model: &str) -> String {
    format!("{REPLICAS}/{MODELS}/{}", escape(model))
}

/// Returns the key of a model's hold.
pub fn hold(model: &str) -> String {
    format!("{REPLICAS}/{HOLDS}/{}", escape(model))
}

/// Returns the replica of one of several models that a process serves. `process` is the replica of its settings.
pub fn replica_of_model(process: &str, model: &str) -> String {
    format!("{process}:{}", escape(model))
}

/// Returns the replica of a version that was loaded later. It has its own ranks and epochs, so it needs its own keys.
/// Workers of all releases must arrive at the same name, or their ranks would not find each other.
pub fn replica_of_version(configured_replica: &str, generation: u64) -> String {
    format!("{configured_replica}+{generation}")
}

/// Returns a name as a part of a key. Characters that a key cannot have are written as `=` and their hexadecimal code.
pub fn escape(name: &str) -> String {
    let mut escaped = String::new();
    for byte in name.bytes() {
        if byte.is_ascii_alphanumeric() || b"-_.:@+".contains(&byte) {
            escaped.push(byte.into());
        } else {
            escaped.push_str(&format!("={byte:02x}"));
        }
    }
    escaped
}

/// Parses a key; None if it has another form.
pub fn parse_key(key: &str) -> Option<ReplicaKey<'_>> {
    let (replica, entry) = key.strip_prefix(REPLICAS)?.strip_prefix('/')?.split_once('/')?;
    if replica == MODELS {
        return Some(ReplicaKey::Model);
    }
    if replica == HOLDS {
        return Some(ReplicaKey::Hold);
    }
    if entry == "epoch" {
        return Some(ReplicaKey::Epoch { replica });
    }
    if entry.strip_prefix("sleepers/").is_some_and(|rank| rank.parse::<u32>().is_ok()) {
        return Some(ReplicaKey::Sleeper);
    }

    let rank = entry.strip_prefix("ranks/")?.parse().ok()?;
    Some(ReplicaKey::Rank { replica, rank })
}

#[cfg(test)]
mod tests;
