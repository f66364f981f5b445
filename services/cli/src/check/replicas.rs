//! Checks the replicas that etcd lists: no rank is missing or held twice, and all ranks of a replica compute the same.

use std::collections::{BTreeMap, BTreeSet};

use proto::shard::v1::{RankRecord, RankState};
use runtime::net::is_loopback;

use super::finding::Finding;
use super::site::{CheckedService, Rank, Site};
use crate::screen::short_fingerprint;
use crate::settings::ShardSettings;

/// Maximum number of names or numbers in a finding.
const NAMED: usize = 8;

pub(super) async fn inspect(site: &Site) -> Vec<Finding> {
    let Some(role) = site.role() else { return Vec::new() };
    let Some(ranks) = site.ranks().await else {
        let text = "replicas, workers and leaders are unknown, because etcd cannot be read";
        return vec![Finding::warning(text, "first fix the problems with etcd")];
    };
    let mut findings = replicas(ranks);
    findings.extend(versions(ranks));
    findings.extend(addresses(ranks));
    match role {
        CheckedService::Gateway(settings, _) => {
            findings.extend(settings.models.iter().filter_map(|model| served(&model.name(), ranks)));
        }
        CheckedService::Shard(settings, _) => {
            for model in settings.each() {
                match own_rank(&model, ranks) {
                    Some(rank) => findings.extend(taken(&model, rank)),
                    None => findings.extend(unregistered_worker(&model, ranks, fingerprint(role, &model))),
                }
            }
        }
    }
    findings
}

/// Returns the fingerprint that a worker with these settings will have, if it can be computed beforehand.
fn fingerprint(role: &CheckedService, settings: &ShardSettings) -> Option<String> {
    let (_, model) = role.models().find(|(name, _)| *name == settings.name())?;
    Some(model.ok()?.identity(&settings.computes().ok()?, settings.tensor_parallel.get()).ok()?.replica)
}

/// Returns a finding for each replica.
fn replicas(ranks: &[Rank]) -> Vec<Finding> {
    let mut replicas = BTreeMap::<&str, Vec<&Rank>>::new();
    for rank in ranks {
        replicas.entry(&rank.replica).or_default().push(rank);
    }
    replicas.iter().map(|(name, ranks)| replica(name, ranks)).collect()
}

/// Returns the finding for a replica with these ranks, of which there must be at least one.
fn replica(name: &str, ranks: &[&Rank]) -> Finding {
    let first = &ranks[0].record;
    if let Some(other) = ranks.iter().find(|rank| computed(&rank.record) != computed(first)) {
        let both = computed(first).into_iter().zip(computed(&other.record)).filter(|(one, other)| one != other);
        let differences: Vec<_> = both.map(|(one, other)| format!("{one} and {other}")).collect();
        return Finding::wrong(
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
    let is_there = |number: &u32| ranks.iter().any(|rank| rank.number == *number);
    let missing: Vec<_> = (0..first.world_size).filter(|number| !is_there(number)).take(NAMED).collect();
    if !missing.is_empty() {
        let (numbers, of) = (missing.iter().map(u32::to_string).collect::<Vec<_>>().join(", "), first.world_size);
        return Finding::wrong(
            format!("{name}: rank {numbers} of {of} is missing"),
            "start the worker for that rank, or check its log for why it exited (docs/runbook.md#assayworkerwaits)",
        );
    }
    let serves = |rank: &&Rank| rank.record.state() == RankState::Serving && rank.record.epoch == first.epoch;
    if ranks.iter().all(serves) {
        let RankRecord { model, epoch, .. } = first;
        return Finding::ok(format!("{name}: serves {model} with {} ranks, in epoch {epoch}", ranks.len()));
    }
    let state = |rank: &&Rank| format!("rank {} {}", rank.number, format!("{:?}", rank.record.state()).to_lowercase());
    let states: Vec<_> = ranks.iter().take(NAMED).map(state).collect();
    Finding::warning(
        format!("{name}: is not serving yet: {}", states.join(", ")),
        "try again in a few minutes; its leader's log shows what it is waiting for (docs/runbook.md#assayworkerwaits)",
    )
}

/// Returns the properties that all ranks of a replica must share.
fn computed(record: &RankRecord) -> [String; 3] {
    let RankRecord { world_size, generation, fingerprint, .. } = record;
    [format!("tensor_parallel {world_size}"), format!("generation {generation}"), format!("fingerprint {fingerprint}")]
}

/// Returns a finding for each model of which replicas have different versions.
fn versions(ranks: &[Rank]) -> Vec<Finding> {
    let mut models = BTreeMap::<&str, BTreeMap<(u64, &str), BTreeSet<&str>>>::new();
    for Rank { replica, record, .. } in ranks {
        let version = (record.generation, &*record.fingerprint);
        models.entry(&record.model).or_default().entry(version).or_default().insert(replica);
    }
    models.retain(|_, versions| versions.len() > 1);
    let version = |((generation, fingerprint), replicas): (&(u64, &str), &BTreeSet<&str>)| {
        let names = replicas.iter().take(NAMED).copied().collect::<Vec<_>>().join(", ");
        format!("generation {generation} with fingerprint {} ({names})", short_fingerprint(fingerprint))
    };
    let judge = |(model, versions): (&&str, &BTreeMap<_, _>)| {
        let versions: Vec<_> = versions.iter().map(version).collect();
        Finding::warning(
            format!("{model}: replicas differ: {}", versions.join(", ")),
            "one version is served, the others stand by; this is expected during an upgrade \
             (docs/runbook.md#assayreplicasstandby)",
        )
    };
    models.iter().map(judge).collect()
}

/// Returns a finding for each registered address that others cannot dial, or that two workers share.
fn addresses(ranks: &[Rank]) -> Vec<Finding> {
    let mut holders = BTreeMap::<&str, BTreeMap<_, &str>>::new();
    for Rank { replica, record, holder, .. } in ranks.iter().filter(|rank| !rank.record.address.is_empty()) {
        holders.entry(&record.address).or_default().insert(holder, replica);
    }
    let some_abroad = holders.keys().any(|address| !is_loopback(address) && !is_any(address));
    let judge = |(address, holders): (&&str, &BTreeMap<_, &str>)| {
        let names = holders.values().copied().collect::<Vec<_>>().join(" and ");
        let text = match holders.len() {
            1 if is_any(address) => format!("{names}: advertises {address}, which others cannot connect to"),
            1 if some_abroad && is_loopback(address) => {
                format!("{names}: advertises {address}, which only its own machine can reach")
            }
            1 => return None,
            _ => format!("{names}: two workers advertise {address}"),
        };
        Some(Finding::wrong(
            text,
            "give each worker `--advertise HOST:PORT` with the address that others connect to \
             (docs/cluster.md#start-shards-and-gateways)",
        ))
    };
    holders.iter().filter_map(judge).collect()
}

/// True for a wildcard address.
fn is_any(address: &str) -> bool {
    address.starts_with("0.0.0.0:") || address.starts_with("[::]:")
}

/// Returns a finding if no replica has the model that a gateway serves.
fn served(model: &str, ranks: &[Rank]) -> Option<Finding> {
    let others: BTreeSet<_> = ranks.iter().map(|rank| &*rank.record.model).collect();
    let others = others.into_iter().take(NAMED).collect::<Vec<_>>().join(", ");
    ranks.iter().all(|rank| rank.record.model != model).then(|| {
        let there = if others.is_empty() {
            "nor is one of any other model".to_owned()
        } else {
            format!("only replicas of {others}")
        };
        Finding::wrong(
            format!("{model}: no replica is registered in etcd, {there}"),
            "start shards with the same [registry] and the same --name (docs/runbook.md#assayhasnoreplica)",
        )
    })
}

/// Returns a registered rank that a worker with these settings holds or would claim.
fn own_rank<'a>(settings: &ShardSettings, ranks: &'a [Rank]) -> Option<&'a Rank> {
    ranks.iter().find(|rank| rank.replica == settings.replica && settings.ranks().contains(&(rank.number as usize)))
}

/// Returns the findings for a worker that is not registered. `fingerprint` is the one it will have.
fn unregistered_worker(settings: &ShardSettings, ranks: &[Rank], fingerprint: Option<String>) -> Vec<Finding> {
    let mut findings = vec![Finding::warning(
        format!("{}: the ranks of these settings are not registered in etcd", settings.replica),
        "the worker is not running, or it uses a different [registry]: check its log",
    )];
    let name = settings.name();
    let mut others = ranks.iter().filter(|rank| rank.record.model == name).map(|rank| &rank.record.fingerprint);
    if let (Some(own), Some(other)) = (fingerprint, others.next())
        && own != *other
        && others.all(|another| *another != own)
    {
        findings.push(Finding::warning(
            format!(
                "{name}: these settings give it fingerprint {}, but other replicas have {}",
                short_fingerprint(&own),
                short_fingerprint(other)
            ),
            "it stands by until most replicas have its version; unless this is an upgrade, give it the same model, \
             revision, template, dtype, tensor_parallel and kind of device (docs/runbook.md#assayreplicasstandby)",
        ));
    }
    findings
}

/// Returns a finding if another worker holds the rank of these settings.
fn taken(settings: &ShardSettings, rank: &Rank) -> Option<Finding> {
    let address = settings.advertise.as_ref().unwrap_or(&settings.listen);
    let is_known = !address.ends_with(":0") && !is_any(address);
    (is_known && rank.record.address != *address).then(|| {
        let text = format!("{}: rank {} belongs to the worker at {}", rank.replica, rank.number, rank.record.address);
        Finding::wrong(
            format!("{text}, but these settings are for {address}"),
            "two workers have the same name: give each its own --replica or --ranks \
             (docs/cluster.md#start-shards-and-gateways)",
        )
    })
}

#[cfg(test)]
pub(super) mod tests;
