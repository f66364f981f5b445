//! Checks the settings, and lists the ports that they leave unprotected.

use super::deployment::Deployment;
use super::finding::Finding;
use super::service::CheckedService;

pub(super) async fn inspect(deployment: &Deployment) -> Vec<Finding> {
    let service = match &deployment.service {
        None => return Vec::new(),
        Some(Ok(service)) => service,
        Some(Err(reason)) => {
            let hint = "`assay config show gateway` and `assay config show shard` explain every setting \
                        (docs/reference/generated/settings.md)";
            return vec![Finding::error(reason, hint)];
        }
    };

    let service_exposure = match service {
        CheckedService::Gateway(settings, _) => settings.exposure(),
        CheckedService::Shard(settings, _) => settings.exposure(),
    };
    let exposures = service.registry().exposure().into_iter().chain(service_exposure);

    // Each text ends with a colon and the hint.
    let warnings = exposures.map(|exposure| {
        let (risk, hint) = exposure.rsplit_once(": ").unwrap_or((&exposure, ""));
        Finding::warning(risk, hint)
    });
    std::iter::once(Finding::ok("valid")).chain(warnings).collect()
}
