//! Describes a model as it scores with a loaded generation. Gateways list only the served one.

use std::collections::BTreeMap;

use proto::v1::{self, group::Prompt, item::Input};
use reward::{ResolvedPart, RewardIdentity};
use tonic::Status;

use crate::connection::{GatewayConnection, RequestParams};

/// A generation that is loaded at a gateway.
pub(crate) struct LoadedGeneration<'a> {
    gateway: &'a GatewayConnection,
    params: &'a RequestParams,
    versions: v1::ModelVersions,
    /// The fingerprint of its weights.
    fingerprint: String,
}

impl<'a> LoadedGeneration<'a> {
    /// Finds the generation that `params` name.
    pub(crate) async fn find(
        gateway: &'a GatewayConnection,
        params: &'a RequestParams,
        model: &str,
    ) -> Result<Self, Status> {
        let generation = params.options.generation;
        let versions = gateway.versions(model).await?;
        let found = versions.versions.iter().find(|version| version.generation == generation);
        let Some(found) = found.filter(|version| !version.fingerprint.is_empty()) else {
            return Err(Status::not_found(format!(
                "generation {generation} of {} is not loaded: `assay models list` shows those that are",
                versions.model
            )));
        };
        Ok(Self { gateway, params, fingerprint: found.fingerprint.clone(), versions })
    }

    /// Returns the served model with the fingerprint and the identity that a promotion would give it.
    pub(crate) async fn describe(&self, served: &v1::Model) -> Result<v1::Model, Status> {
        let mut model = v1::Model { generation: self.params.options.generation, ..served.clone() };
        let identity = match RewardIdentity::from_model(served) {
            Some(identity) if !served.parts.is_empty() => {
                let parts = identity.parts();
                let fingerprints = self.part_fingerprints(&served.name, &parts).await?;
                model.fingerprint = combined_fingerprint(served, &fingerprints);
                Some(identity.with_part_weights(&fingerprints))
            }
            identity => {
                model.fingerprint = self.fingerprint_of(&served.name, &served.fingerprint).await?;
                let weights = model.fingerprint.strip_suffix(&format!("-{}", served.judge));
                identity.map(|identity| identity.with_weights(weights.unwrap_or(&model.fingerprint)))
            }
        };

        if let Some(identity) = identity {
            identity.digest().clone_into(&mut model.reward_digest);
            model.reward_parts = identity.parts().iter().map(ResolvedPart::to_wire).collect();
            model.reward_inputs = identity.inputs().clone();
        }
        if model.fingerprint != served.fingerprint {
            // they would let this generation continue a job of the served one
            model.earlier_fingerprints.clear();
        }
        Ok(model)
    }

    async fn part_fingerprints<'p>(
        &self,
        reward: &str,
        parts: &'p [ResolvedPart],
    ) -> Result<Vec<(&'p str, String)>, Status> {
        let mut fingerprints = Vec::new();
        for ResolvedPart { part, model } in parts {
            let Some(model) = model else { continue };
            let mut fingerprint = model.fingerprint.clone().unwrap_or_default();
            // a part on an engine has no generations
            if model.name == self.versions.model {
                fingerprint = self.fingerprint_of(&format!("{reward}.{}", part.name), &fingerprint).await?;
            }
            fingerprints.push((part.name.as_str(), fingerprint));
        }
        Ok(fingerprints)
    }

    /// Returns the fingerprint of one model's scores, given the one that they have with the served weights.
    async fn fingerprint_of(&self, model: &str, served: &str) -> Result<String, Status> {
        let weights =
            self.versions.versions.iter().find(|version| version.is_served && !version.fingerprint.is_empty());
        if let Some(weights) = weights
            && let Some(judge_suffix) = served.strip_prefix(&weights.fingerprint)
        {
            return Ok(format!("{}{judge_suffix}", self.fingerprint));
        }

        // a model with its own adapter has its own fingerprint, which only a score tells
        let v1::Options { generation, output, .. } = self.params.options;
        let options = v1::Options { model: model.to_owned(), generation, output, ..v1::Options::default() };
        let params = RequestParams { options, is_evaluation: true, ..self.params.clone() };
        let group = v1::Group { prompt: Some(Prompt::Text("a".to_owned())), responses: vec!["b".into(), "c".into()] };
        let response = self.gateway.score(vec![Input::Group(group).into()], &params).await?;

        let result = response.items.into_iter().flat_map(|item| item.results).next().unwrap_or_default();
        if result.fingerprint.is_empty() {
            let problem = format!("generation {generation} cannot score with {model}: {}", result.error);
            return Err(Status::failed_precondition(problem));
        }
        Ok(result.fingerprint)
    }
}

/// Returns the fingerprint of a reward with parts: the digest of its formula and of their fingerprints.
fn combined_fingerprint(served: &v1::Model, parts: &[(&str, String)]) -> String {
    let names = served.parts.iter().map(|part| format!("parts.{part}")).chain(["combine".to_owned()]);
    let formula = names.filter_map(|name| Some((name.clone(), served.reward_inputs.get(&name)?.clone())));
    let identity = RewardIdentity::from(BTreeMap::from_iter(formula)).with_part_weights(parts);

    // with an engine, a mark stands before the digest
    let mark = served.fingerprint.trim_end_matches(|letter: char| letter.is_ascii_hexdigit());
    format!("{mark}{}", identity.digest())
}
