//! Checks the replicas that etcd lists: no rank is missing or held twice, and all ranks of a replica compute the same.

use std::collections::{BTreeMap, BTreeSet};

use proto::shard::v1::{RankRecord, RankState};
use runtime::net::is_loopback;

use super::deployment::{Deployment, Rank, RegisteredReplicas};
use super::finding::Finding;
use super::service::CheckedService;
use crate::screen::short_fingerprint;
use crate::settings::ShardSettings;

/// Maximum number of names or numbers in a finding.
const MAX_LISTED: usize = 8;

pub(super) async fn inspect(deployment: &Deployment) -> Vec<Finding> {
    let Some(service) = deployment.service() else { return Vec::new() };
    let Some(RegisteredReplicas { ranks, asleep, .. }) = deployment.replicas().await else {
        let text = "replicas, workers and leaders are unknown, because etcd cannot be read";
        return vec![Finding::warning(text, "first fix the problems with etcd")];
    };

    let mut findings = judge_replicas(ranks);
    findings.extend(judge_versions(ranks));
    findings.extend(judge_addresses(ranks));
    findings.extend(asleep.iter().map(|model| Finding::asleep(model)));

    match service {
        CheckedService::Gateway(settings, _) => {
            let models = settings.models_with_replicas().map(|model| model.settings.name());
            let awake = models.filter(|model| !asleep.contains(model));
            findings.extend(awake.filter_map(|model| judge_served_model(&model, ranks)));
        }
        CheckedService::Shard(settings, _) => {
            for model in settings.per_model().into_iter().filter(|model| !asleep.contains(&model.name())) {
                match find_own_rank(&model, ranks) {
                    Some(rank) => findings.extend(judge_rank_owner(&model, rank)),
                    None => {
                        let fingerprint = expected_fingerprint(service, &model, ranks);
                        findings.extend(judge_unregistered_worker(&model, ranks, fingerprint));
                    }
                }
            }
        }
    }
    findings
}

/// Returns the fingerprint that a worker with these settings will have, if it can be computed beforehand.
fn expected_fingerprint(service: &CheckedService, settings: &ShardSettings, ranks: &[Rank]) -> Option<String> {
    let (_, model) = service.open_models().find(|(name, _)| *name == settings.name())?;
    let model = model.ok()?;
    let computes = settings.computes().ok()?;
    let world_size = settings.tensor_parallel.get();

    // an upgraded cluster keeps its fingerprints
    let sampled = model.sampled_identity(&computes, world_size).ok()?.replica;
    if ranks.iter().any(|rank| rank.record.fingerprint == sampled) {
        return Some(sampled);
    }
    Some(model.identity(&computes, world_size).ok()?.replica)
}

/// Returns a finding for each replica.
fn judge_replicas(ranks: &[Rank]) -> Vec<Finding> {
    let mut replicas = BTreeMap::<&str, Vec<&Rank>>::new();
    for rank in ranks {
        replicas.entry(&rank.replica).or_default().push(rank);
    }
    replicas.iter().map(|(name, ranks)| judge_replica(name, ranks)).collect()
}

/// Returns the finding for a replica with these ranks, of which there must be at least one.
fn judge_replica(name: &str, ranks: &[&Rank]) -> Finding {
    let first = &ranks[0].record;
    if let Some(other) = ranks.iter().find(|rank| shared_properties(&rank.record) != shared_properties(first)) {
        let pairs = shared_properties(first).into_iter().zip(shared_properties(&other.record));
        let differences: Vec<_> =
            pairs.filter(|(left, right)| left != right).map(|(left, right)| format!("{left} and {right}")).collect();
        return Finding::error(
            format!(
                "{name}: ranks {} and {} are configured differently: {}",
                ranks[0].number,
                other.number,
                differences.join(", ")
            ),
            "give all its workers the same model, dtype, kind of device, tensor_parallel and generation \
             (docs/runbook.md#assayworkerwaits)",
        );
    }

    let is_registered = |number: &u32| ranks.iter().any(|rank| rank.number == *number);
    let missing: Vec<_> = (0..first.world_size).filter(|number| !is_registered(number)).take(MAX_LISTED).collect();
    if !missing.is_empty() {
        let numbers = missing.iter().map(u32::to_string).collect::<Vec<_>>().join(", ");
        return Finding::error(
            format!("{name}: rank {numbers} of {} is missing", first.world_size),
            "start the worker for that rank, or check its log for why it exited (docs/runbook.md#assayworkerwaits)",
        );
    }

    if let Some(rank) = ranks.iter().find(|rank| !rank.record.problem.is_empty()) {
        return Finding::error(format!("{name}: {}", rank.record.problem), "docs/runbook.md#assayweightsfail");
    }

    let serves = |rank: &&Rank| rank.record.state() == RankState::Serving && rank.record.epoch == first.epoch;
    if ranks.iter().all(serves) {
        let RankRecord { model, epoch, .. } = first;
        return Finding::ok(format!("{name}: serves {model} with {} ranks, in epoch {epoch}", ranks.len()));
    }

    let state = |rank: &&Rank| format!("rank {} {}", rank.number, format!("{:?}", rank.record.state()).to_lowercase());
    let states: Vec<_> = ranks.iter().take(MAX_LISTED).map(state).collect();
    Finding::warning(
        format!("{name}: is not serving yet: {}", states.join(", ")),
        "try again in a few minutes; its leader's log shows what it is waiting for (docs/runbook.md#assayworkerwaits)",
    )
}

/// Returns the properties that all ranks of a replica must share.
fn shared_properties(record: &RankRecord) -> [String; 3] {
    let RankRecord { world_size, generation, fingerprint, .. } = record;
    [format!("tensor_parallel {world_size}"), format!("generation {generation}"), format!("fingerprint {fingerprint}")]
}

/// Returns a finding for each model of which replicas have different versions.
fn judge_versions(ranks: &[Rank]) -> Vec<Finding> {
    // The names of the replicas, by model and then by generation and fingerprint.
    let mut models = BTreeMap::<&str, BTreeMap<(u64, &str), BTreeSet<&str>>>::new();
    for Rank { replica, record, .. } in ranks.iter().filter(|rank| !rank.record.fingerprint.is_empty()) {
        let version = (record.generation, &*record.fingerprint);
        models.entry(&record.model).or_default().entry(version).or_default().insert(replica);
    }

    let mut findings = Vec::new();
    for (model, versions) in models.iter().filter(|(model, _)| has_mixed_versions(model, ranks)) {
        let mut descriptions = Vec::new();
        for ((generation, fingerprint), replicas) in versions {
            let names = replicas.iter().take(MAX_LISTED).copied().collect::<Vec<_>>().join(", ");
            descriptions
                .push(format!("generation {generation} with fingerprint {} ({names})", short_fingerprint(fingerprint)));
        }

        findings.push(Finding::warning(
            format!("{model}: replicas differ: {}", descriptions.join(", ")),
            "one version is served, the others stand by; this is expected during an upgrade \
             (docs/runbook.md#assayreplicasstandby)",
        ));
    }
    findings
}

/// Returns true if the settings of a model's replicas give different versions, or if a generation has two fingerprints.
/// A generation that `assay models load` has put beside another one is no difference.
fn has_mixed_versions(model: &str, ranks: &[Rank]) -> bool {
    let mut configured_generations = BTreeSet::new();
    let mut fingerprints = BTreeMap::<u64, BTreeSet<&str>>::new();
    for rank in ranks.iter().filter(|rank| rank.record.model == model && !rank.record.fingerprint.is_empty()) {
        fingerprints.entry(rank.record.generation).or_default().insert(&rank.record.fingerprint);
        if rank.replica == rank.configured_replica() {
            configured_generations.insert(rank.record.generation);
        }
    }
    configured_generations.len() > 1 || fingerprints.values().any(|of_generation| of_generation.len() > 1)
}

/// Returns the workers of each address, as the names of their replicas. A process has a worker for each version of each
/// of its models, so only those of the version with the most workers count.
fn workers_by_address(ranks: &[Rank]) -> BTreeMap<&str, Vec<&str>> {
    let mut by_version = BTreeMap::<_, BTreeMap<_, &str>>::new();
    for Rank { replica, record, holder, .. } in ranks.iter().filter(|rank| !rank.record.address.is_empty()) {
        by_version.entry((&*record.address, &record.model, record.generation)).or_default().insert(holder, replica);
    }

    let mut by_address = BTreeMap::<&str, Vec<&str>>::new();
    for ((address, ..), workers) in by_version {
        let names = by_address.entry(address).or_default();
        if workers.len() > names.len() {
            *names = workers.into_values().collect();
        }
    }
    by_address
}

/// Returns a finding for each registered address that others cannot dial, or that two workers share.
fn judge_addresses(ranks: &[Rank]) -> Vec<Finding> {
    let workers_by_address = workers_by_address(ranks);
    let has_remote_workers = workers_by_address.keys().any(|address| !is_loopback(address) && !is_wildcard(address));

    let mut findings = Vec::new();
    for (address, workers) in workers_by_address {
        let names = workers.join(" and ");
        let text = match workers.len() {
            1 if is_wildcard(address) => format!("{names}: advertises {address}, which others cannot connect to"),
            1 if has_remote_workers && is_loopback(address) => {
                format!("{names}: advertises {address}, which only its own machine can reach")
            }
            1 => continue,
            _ => format!("{names}: two workers advertise {address}"),
        };
        findings.push(Finding::error(
            text,
            "give each worker `--advertise HOST:PORT` with the address that others connect to \
             (docs/guide/cluster.md#start-shards-and-gateways)",
        ));
    }
    findings
}

/// True for a wildcard address.
fn is_wildcard(address: &str) -> bool {
    address.starts_with("0.0.0.0:") || address.starts_with("[::]:")
}

/// Returns a finding if no replica has the model that a gateway serves.
fn judge_served_model(model: &str, ranks: &[Rank]) -> Option<Finding> {
    let models: BTreeSet<_> = ranks.iter().map(|rank| &*rank.record.model).collect();
    if models.contains(model) {
        return None;
    }

    let others = models.into_iter().take(MAX_LISTED).collect::<Vec<_>>().join(", ");
    let registered = if others.is_empty() {
        "nor is one of any other model".to_owned()
    } else {
        format!("only replicas of {others}")
    };
    Some(Finding::error(
        format!("{model}: no replica is registered in etcd, {registered}"),
        "start shards with the same [registry] and the same --name (docs/runbook.md#assayhasnoreplica)",
    ))
}

/// Returns a registered rank that a worker with these settings holds or would claim.
fn find_own_rank<'a>(settings: &ShardSettings, ranks: &'a [Rank]) -> Option<&'a Rank> {
    let has_own_number = |rank: &&Rank| settings.ranks().contains(&(rank.number as usize));
    ranks.iter().filter(has_own_number).find(|rank| rank.configured_replica() == settings.replica)
}

/// Returns the findings for a worker that is not registered. `fingerprint` is the one it will have.
fn judge_unregistered_worker(settings: &ShardSettings, ranks: &[Rank], fingerprint: Option<String>) -> Vec<Finding> {
    let mut findings = vec![Finding::warning(
        format!("{}: the ranks of these settings are not registered in etcd", settings.replica),
        "the worker is not running, or it uses a different [registry]: check its log",
    )];

    let name = settings.name();
    let mut others = ranks.iter().filter(|rank| rank.record.model == name).map(|rank| &rank.record.fingerprint);
    if let (Some(own_fingerprint), Some(other)) = (fingerprint, others.next())
        && own_fingerprint != *other
        && others.all(|another| *another != own_fingerprint)
    {
        findings.push(Finding::warning(
            format!(
                "{name}: these settings give it fingerprint {}, but other replicas have {}",
                short_fingerprint(&own_fingerprint),
                short_fingerprint(other)
            ),
            "it gets no work while their version is served; unless this is an upgrade, give it the same model, \
             revision, template, dtype, tensor_parallel and kind of device (docs/runbook.md#assayreplicasstandby)",
        ));
    }
    findings
}

/// Returns a finding if another worker holds the rank of these settings.
fn judge_rank_owner(settings: &ShardSettings, rank: &Rank) -> Option<Finding> {
    let address = settings.advertise.as_ref().unwrap_or(&settings.listen);
    let is_fixed = !address.ends_with(":0") && !is_wildcard(address);
    (is_fixed && rank.record.address != *address).then(|| {
        let text = format!("{}: rank {} belongs to the worker at {}", rank.replica, rank.number, rank.record.address);
        Finding::error(
            format!("{text}, but these settings are for {address}"),
            "two workers have the same name: give each its own --replica or --ranks \
             (docs/guide/cluster.md#start-shards-and-gateways)",
        )
    })
}

#[cfg(test)]
pub(super) mod tests;
