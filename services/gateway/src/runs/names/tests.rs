//! Tests the limit on the number of runs.

use discovery::Registry;
use dispatch::TenantId;
use tokio::time::advance;
use tokio_util::sync::CancellationToken;

use super::*;
use crate::runs::{RunName, RunWatch, SampleOptions};
use crate::tenants::{Accounts, KeyOptions, RequestUsage, Tenants};

#[tokio::test(start_paused = true)]
async fn a_new_run_replaces_only_an_idle_one_and_no_usage_is_lost() {
    let stop = CancellationToken::new();
    let accounts = Accounts::start(&KeyOptions::default(), Tenants::default(), &Registry::memory(), &stop).unwrap();
    let runs = RunWatch::new(accounts.into(), SampleOptions::default());
    let accounts = &runs.accounts;
    let call = |name: &str| {
        let tenant = TenantId::new(name);
        let run = runs.owner(&tenant, "m");
        accounts.record(&tenant, None, &run, RequestUsage { scored: &[], failed: 1, is_cancelled: false });
        run.tenant
    };

    for name in (0..MAX_RUN_NAMES).map(|number| number.to_string()) {
        assert_eq!(call(&name), name);
        advance(Duration::from_secs(1)).await;
    }
    assert_eq!([call("new"), call("0"), call("default")], ["other", "0", "default"]);

    advance(RUN_IDLE_TIMEOUT).await;
    assert_eq!(call("new"), "new");
    let rows = accounts.usage(|tenant| ["0", "1", "other"].contains(&tenant));
    assert_eq!(rows.iter().map(|row| (&*row.tenant, row.failed)).collect::<Vec<_>>(), [("0", 2), ("other", 2)]);
}

#[tokio::test(start_paused = true)]
async fn each_tenant_has_its_own_places_for_names_and_gets_idle_ones_back() {
    let stop = CancellationToken::new();
    let accounts = Accounts::start(&KeyOptions::default(), Tenants::default(), &Registry::memory(), &stop).unwrap();
    let runs = RunWatch::new(accounts.into(), SampleOptions::default());
    let call = |tenant: &str, name: &str| runs.run(&TenantId::new(tenant), "m", RunName::new(name).as_ref(), None);

    for name in (0..MAX_RUN_NAMES).map(|number| number.to_string()) {
        assert_eq!(call("busy", &name).name(), Some(&*name));
    }
    let excess = call("busy", "new");
    assert!(excess.mixes_names());
    assert_eq!(runs.alarms.of_call(&excess, None)[0].kind(), WarningKind::TooManyRuns);
    assert_eq!(
        [call("busy", "0").name(), call("busy", "").name(), call("quiet", "new").name()],
        [Some("0"), None, Some("new")]
    );

    advance(RUN_IDLE_TIMEOUT).await;
    assert_eq!(call("busy", "new").name(), Some("new"));
}
