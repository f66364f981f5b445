//! Checks that each URL of a gateway's engines answers, and has the right model and tokenizer.

use checkpoint::HubOptions;
use tokio::time::timeout;

use super::RESPONSE_TIMEOUT;
use super::deployment::Deployment;
use super::finding::Finding;
use super::service::CheckedService;

pub(super) const ENGINE_HINT: &str = "see the engine's log and its load (docs/reference/engines.md#faults)";

pub(super) async fn inspect(deployment: &Deployment) -> Vec<Finding> {
    let Some(CheckedService::Gateway(settings, hub)) = deployment.service() else { return Vec::new() };
    let hub = HubOptions { offline: true, ..hub.options() };

    let mut findings = Vec::new();
    for served in settings.catalog().weights() {
        let name = served.settings.name();
        let engine = match served.open_with_engine(&hub) {
            Ok(model) => model.and_then(|model| model.engine),
            Err(error) => {
                findings.push(super::model::judge_unusable(&name, &error));
                continue;
            }
        };
        let Some(engine) = engine else { continue };

        for endpoint in &engine.endpoints {
            let subject = format!("{name}: the engine at {}", endpoint.url());
            findings.push(match timeout(RESPONSE_TIMEOUT, engine.check(endpoint)).await {
                Ok(Ok(_)) if engine.known_answers().is_some() => {
                    Finding::ok(format!("{subject} has this model's tokenizer, and gives its known answers"))
                }
                Ok(Ok(_)) => Finding::ok(format!("{subject} has this model and its tokenizer")),
                Ok(Err(error)) => Finding::error(format!("{subject} {error}"), ENGINE_HINT),
                Err(_) => {
                    Finding::warning(format!("{subject} has computed no token in {RESPONSE_TIMEOUT:?}"), ENGINE_HINT)
                }
            });
        }
    }
    findings
}
