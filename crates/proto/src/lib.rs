//! Rust types of the gRPC protocols, generated from `proto/`: the public API, the inner protocol, and the protocols of
//! other servers that the gateway also serves. Status messages can be serialized as JSON too.

mod convert;
mod item;
mod json;
mod memory;
mod status;
mod warning;
mod words;

use std::time::Duration;

pub use prost::{DecodeError, Message};

pub use self::json::{MAX_ITEM_JSON_BYTES, VALUE_BYTES, estimate_json_bytes};
pub use self::memory::estimate_decoded_bytes;

/// Declares a module with the types that are generated from a package of `proto/`.
macro_rules! package {
    ($(#[$attributes:meta])* $name:ident, $package:literal) => {
        $(#[$attributes])*
        #[allow(missing_docs, clippy::all, clippy::too_many_lines, reason = "generated from the proto files")]
        pub mod $name {
            tonic::include_proto!($package);
        }
    };
}

package! {
    /// The public API: `proto/assay/v1`.
    v1, "assay.v1"
}

/// The inner protocol: `proto/assay/shard/v1`.
pub mod shard {
    package! {
        /// Version 1 of the package.
        v1, "assay.shard.v1"
    }
}

/// The API of text-embeddings-inference: `proto/tei/v1`.
pub mod tei {
    package! {
        /// Version 1 of the package.
        v1, "tei.v1"
    }
}

package! {
    /// The Open Inference Protocol of KServe and Triton: `proto/inference`.
    inference, "inference"
}

/// Maximum time to wait for a budget to be renewed. Gateways refuse requests that would wait longer, and clients end
/// their run.
pub const MAX_BUDGET_WAIT: Duration = Duration::from_secs(600);

/// The metadata key with the tenant that a request is charged to.
pub const TENANT_KEY: &str = "x-assay-tenant";

/// The metadata key with the name of a run within the tenant. It may be percent-encoded.
pub const RUN_KEY: &str = "x-assay-run";

/// The metadata key that keeps a request out of its tenant's run, as for an evaluation.
pub const PROBE_KEY: &str = "x-assay-probe";

/// The metadata key with the place of a `Score` call in a sequence of calls: `ID-NUMBER`, both decimal.
pub const SEQUENCE_KEY: &str = "x-assay-sequence";

/// All protocols as an encoded `FileDescriptorSet`.
pub const DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin"));

/// The protocols that gateways serve, likewise, for gRPC reflection.
pub const PUBLIC_DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/public.bin"));
