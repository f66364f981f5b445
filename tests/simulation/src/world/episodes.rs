//! Episodes: conversations that are scored again after each turn. Each turn goes to a random gateway, a while after the
//! previous one was answered.

use std::sync::Arc;

use protocol::PAGE_TOKENS;

use super::clients::ClientTenant;
use super::{Simulation, SimulationEvent};
use crate::time::Micros;
use crate::workload::{Episode, random_tokens};

/// A tenant that starts episodes at random times.
#[derive(Clone)]
pub(crate) struct EpisodeSource {
    pub(crate) tenant: ClientTenant,
    /// The tokens that all its episodes start with.
    pub(crate) system_prompt: Arc<[u32]>,
    /// Mean number of tokens that a turn adds.
    pub(crate) turn_tokens: u64,
    /// Mean time from an answer to the next turn.
    pub(crate) turn_pause: Micros,
    /// Mean rate of the tokens that a perfect cache leaves to compute, in tokens per microsecond.
    pub(crate) rate: f64,
    pub(crate) timeout: Micros,
}

/// Mean number of turns of an episode.
const TURNS: u64 = 8;

// === impl Simulation ===

impl Simulation {
    /// Adds a source, which starts its first episode at once.
    pub(crate) fn start_episodes(&mut self, source: EpisodeSource) {
        self.schedule(0, SimulationEvent::NextEpisode { source: self.episode_sources.len() });
        self.episode_sources.push(source);
    }

    /// Starts an episode of a source and schedules the next one.
    pub(super) fn start_episode(&mut self, index: usize) {
        let Some(source) = self.episode_sources.get(index) else { return };
        let tokens = Arc::clone(&source.system_prompt);

        // A turn also computes the rest of the previous one after its last whole page.
        let computed_tokens = TURNS * (source.turn_tokens + PAGE_TOKENS as u64 / 2);
        let pause = self.random.exponential() * computed_tokens as f64 / source.rate;
        self.schedule(pause as Micros, SimulationEvent::NextEpisode { source: index });

        let turns_left = self.random.around(TURNS);
        self.send_turn(Episode { source: index, tokens, prompt_tokens: 0, turns_left });
    }

    /// Adds a turn to an episode, and requests its score.
    pub(super) fn send_turn(&mut self, episode: Episode) {
        let Some(&EpisodeSource { tenant, turn_tokens, timeout, .. }) = self.episode_sources.get(episode.source) else {
            return;
        };

        let added = self.random.around(turn_tokens);
        let tokens: Arc<[u32]> = [&episode.tokens[..], &random_tokens(&mut self.random, added)].concat().into();
        let prompt_tokens = tokens.len() - added as usize / 2;
        let items = vec![vec![Arc::clone(&tokens)]];

        let episode = Episode { tokens, prompt_tokens, turns_left: episode.turns_left - 1, ..episode };
        let gateway = self.random.index(self.gateways.len());
        let mut request = self.new_request(tenant, timeout, items);
        request.episode = Some(episode);
        self.submit_new(gateway, request);
    }

    /// Schedules the next turn of an episode whose request has ended.
    pub(super) fn continue_episode(&mut self, episode: Episode) {
        if let Some(source) = self.episode_sources.get(episode.source)
            && episode.turns_left > 0
        {
            let pause = self.random.around(source.turn_pause);
            self.schedule(pause, SimulationEvent::NextTurn(episode));
        }
    }
}
