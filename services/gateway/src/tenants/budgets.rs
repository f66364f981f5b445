//! Shows the budgets of keys and tenants: from the limiters of a gateway, from the registry, and as metrics.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use discovery::{Error, Key as RegistryKey, Registry};
use limits::Shares;
use proto::v1::BudgetStatus;
use runtime::metrics::GaugeSet;
use tokio::time::sleep;

use super::current_time;
use super::key_set::KeySet;
use super::limiters::Limiters;
use super::policy::KeyFile;
use super::sharing::{SHARED_FOLDER, relative_path};
use super::source::CurrentKeys;
use crate::metrics;

const GAUGE_INTERVAL: Duration = Duration::from_secs(1);

/// Returns the budgets of these keys and tenants, as gateways have reported them to the registry.
///
/// # Errors
/// If the registry cannot be read, or has an invalid entry.
pub async fn stored_budgets(registry: &Registry, file: KeyFile) -> Result<Vec<BudgetStatus>, Error> {
    let members = registry.list(&RegistryKey::new(SHARED_FOLDER)?.below()).await?;
    let names = members.iter().filter_map(|member| relative_path(&member.key).strip_prefix("gateways/"));
    let live_gateways: BTreeSet<String> = names.map(str::to_owned).collect();

    let mut budgets = Vec::new();
    for quota in KeySet::new(file, None).limited_quotas() {
        let Some(budget) = quota.limits.budget else { continue };
        let shares = match members.iter().find(|member| relative_path(&member.key) == quota.path) {
            Some(member) => {
                serde_json::from_slice(&member.value).map_err(|_| Error::Foreign { key: member.key.clone() })?
            }
            None => Shares::default(),
        };
        budgets.push(quota.budget_status(shares.balance(budget, &live_gateways, current_time())));
    }
    Ok(budgets)
}

/// Returns the budgets of all keys and of their tenants, as this gateway knows them.
pub(super) fn current(keys: &CurrentKeys, limiters: &Limiters) -> Vec<BudgetStatus> {
    let key_set = keys.get().unwrap_or_default();
    let in_use = key_set.limited_quotas().filter(|quota| key_set.has_tenant(quota.tenant.as_str()));
    in_use.filter_map(|quota| Some(quota.budget_status(limiters.balance(quota)?))).collect()
}

/// Keeps the gauges of the budgets up to date. Never returns.
pub(super) async fn export(keys: Arc<CurrentKeys>, limiters: Arc<Limiters>) {
    let mut gauges = GaugeSet::new(metrics::METRICS);
    loop {
        sleep(GAUGE_INTERVAL).await;
        gauges.update(|| current(&keys, &limiters).into_iter().for_each(metrics::set_budget));
    }
}
