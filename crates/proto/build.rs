//! Generates Rust code from the protocols without protoc.

const FILES: [&str; 6] = [
    "assay/v1/reward.proto",
    "assay/v1/status.proto",
    "assay/v1/versions.proto",
    "assay/shard/v1/shard.proto",
    "inference/inference.proto",
    "tei/v1/tei.proto",
];

/// Messages that can also be serialized as JSON.
const SERIALIZED: [&str; 25] = [
    "GetStatusResponse", "ModelStatus", "TenantStatus", "ReplicaStatus", "RankStatus", "Usage", "ScoreSpread",
    "ModelVersions", "ModelVersion", "VersionChange", "VersionComparison", "ComparedPair", "ComparedConversation",
    "ReplacementProgress", "CurvePoint", "Wait", "BudgetStatus", "UsageTotal", "RunStatus", "NamedMean", "CheckStatus",
    "Divergence", "Warning", "RewardStatus", "KnownAnswerResult",
];
/// Enum fields of these messages, with the functions that serialize them as words.
const SERIALIZED_AS_WORDS: [(&str, &str); 6] = [
    ("KnownAnswerResult.verdict", "crate::words::serialize_verdict"),
    ("Warning.kind", "crate::words::serialize_warning_kind"),
    ("ReplicaStatus.kind", "crate::words::serialize_replica_kind"),
    ("Wait.reason", "crate::words::serialize_wait_reason"),
    ("ReplicaStatus.state", "crate::words::serialize_state"),
    ("RankStatus.progress", "crate::words::serialize_progress"),
];
/// Fields of these messages that JSON leaves out.
const NOT_SERIALIZED: [&str; 3] = ["VersionChange.action", "VersionChange.generation", "VersionChange.is_failure"];

#[expect(clippy::disallowed_methods, reason = "cargo passes the output path in an environment variable")]
fn main() -> Result<(), Box<dyn std::error::Error>> {
    let root = "../../proto";
    println!("cargo::rerun-if-changed={root}");

    let descriptors = protox::compile(FILES, [root])?;
    let mut public = descriptors.clone();
    public.file.retain(|file| file.package() != "assay.shard.v1");
    let folder = std::path::PathBuf::from(std::env::var("OUT_DIR")?);
    std::fs::write(folder.join("descriptors.bin"), protox::prost::Message::encode_to_vec(&descriptors))?;
    std::fs::write(folder.join("public.bin"), protox::prost::Message::encode_to_vec(&public))?;

    let mut generator = tonic_prost_build::configure().btree_map(".assay.v1.Model").btree_map(".assay.v1.PartModel");
    for message in SERIALIZED {
        generator = generator
            .type_attribute(format!("assay.v1.{message}"), "#[derive(serde::Serialize, schemars::JsonSchema)]");
    }
    for (field, serializer) in SERIALIZED_AS_WORDS {
        let attribute = format!("#[serde(serialize_with = {serializer:?})] #[schemars(with = \"String\")]");
        generator = generator.field_attribute(format!("assay.v1.{field}"), attribute);
    }
    for field in NOT_SERIALIZED {
        generator = generator.field_attribute(format!("assay.v1.{field}"), "#[serde(skip)]");
    }
    generator.compile_fds(descriptors)?;
    Ok(())
}
