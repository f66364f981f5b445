//! Samples of the live traffic, with the scores that clients got. A comparison of versions asks for them. They share the
//! token ids of the request, and are dropped when the comparison falls behind.

use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, RandomState};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use dispatch::{Item, ScoringOutcome, TenantId};
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::Caller;
use super::draft::AnswerPlace;
use super::readout::ScorePlace;

/// The place where a model's calls leave samples while a comparison runs.
#[derive(Default)]
pub(crate) struct Sampler(Mutex<Option<SampleOrder>>);

/// A wish for samples.
#[derive(Clone)]
struct SampleOrder {
    share: f64,
    samples: mpsc::Sender<TrafficSample>,
    skipped: Arc<AtomicU64>,
    random: RandomState,
    seen: Arc<AtomicU64>,
}

/// The samples of a comparison. Calls leave no more when it is dropped.
pub(crate) struct TrafficSamples {
    inbox: mpsc::Receiver<TrafficSample>,
    skipped: Arc<AtomicU64>,
}

/// A prompt with its responses, or a single conversation.
pub(crate) struct TrafficSample {
    /// The id of the request.
    pub(crate) request: Arc<str>,
    pub(crate) tenant: TenantId,
    pub(crate) item: Item,
    pub(crate) served: Vec<ServedScore>,
    pub(crate) taken: Instant,
}

/// The score that a client got.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct ServedScore {
    /// Index of the conversation in the sample's item.
    pub(crate) number: usize,
    /// Index of the item in the request, and of the conversation in that item.
    pub(crate) place: (usize, usize),
    pub(crate) tokens: u64,
    pub(crate) score: f32,
    pub(crate) score_place: ScorePlace,
    pub(crate) generation: u64,
}

/// Items of a call that become samples when they have scores.
pub(super) struct ChosenItems {
    order: SampleOrder,
    /// The items with their numbers.
    items: Vec<(usize, Item)>,
}

/// Maximum number of samples that wait, and of token ids in one. Together they take at most 16 MB.
const WAITING: usize = 64;
const LARGEST: u64 = 1 << 16;

// === impl Sampler ===

impl Sampler {
    /// Asks for samples of this share of the traffic. Returns None if a comparison has asked before and still runs.
    pub(crate) fn start(&self, share: f64) -> Option<TrafficSamples> {
        let mut order = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if order.as_ref().is_some_and(|order| !order.samples.is_closed()) {
            return None;
        }
        let (samples, inbox) = mpsc::channel(WAITING);
        let skipped = Arc::<AtomicU64>::default();
        let (random, seen) = (RandomState::new(), Arc::default());
        *order = Some(SampleOrder { share, samples, skipped: Arc::clone(&skipped), random, seen });
        Some(TrafficSamples { inbox, skipped })
    }

    /// Chooses items of a call; None if there are none to choose.
    pub(super) fn choose(&self, items: &[Item]) -> Option<ChosenItems> {
        let mut found = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let order = found.clone()?;
        if order.samples.is_closed() {
            *found = None;
            return None;
        }
        drop(found);
        let chosen = items.iter().enumerate().filter(|_| order.wants_next());
        let items: Vec<_> = chosen.map(|(number, item)| (number, item.clone())).collect();
        (!items.is_empty()).then_some(ChosenItems { order, items })
    }
}

// === impl SampleOrder ===

impl SampleOrder {
    /// Decides by chance. A fixed pattern might always choose the first response of a pair.
    fn wants_next(&self) -> bool {
        let number = self.seen.fetch_add(1, Ordering::Relaxed);
        (self.random.hash_one(number) as f64) < self.share * u64::MAX as f64
    }
}

// === impl ChosenItems ===

impl ChosenItems {
    /// Leaves the items that have scores as samples, if there is room.
    pub(super) fn leave(self, caller: &Caller, outcomes: &[ScoringOutcome], places: &[Vec<AnswerPlace>]) {
        let Self { order, items } = self;
        let mut scores: BTreeMap<usize, Vec<ServedScore>> = BTreeMap::new();
        for outcome in outcomes {
            let place = places.get(outcome.item).and_then(|places| places.get(outcome.conversation));
            if let (Ok(score), Some(place)) = (&outcome.result, place) {
                scores.entry(outcome.item).or_default().push(ServedScore {
                    number: outcome.conversation,
                    place: (place.given, place.conversation),
                    tokens: outcome.tokens,
                    score: place.score_place.resolve(score.clone()).outputs.score,
                    score_place: place.score_place,
                    generation: score.stamp.generation,
                });
            }
        }
        for (number, item) in items {
            let Some(served) = scores.remove(&number) else { continue };
            let count = served.len() as u64;
            let (request, tenant) = (Arc::clone(&caller.request), caller.tenant.clone());
            let is_small = item.lengths().sum::<u64>() <= LARGEST;
            let sample = TrafficSample { request, tenant, item, served, taken: Instant::now() };
            if !is_small || order.samples.try_send(sample).is_err() {
                order.skipped.fetch_add(count, Ordering::Relaxed);
            }
        }
    }
}

// === impl TrafficSamples ===

impl TrafficSamples {
    /// Waits for the next sample.
    pub(crate) async fn next(&mut self) -> Option<TrafficSample> {
        self.inbox.recv().await
    }

    /// Returns the number of conversations that found no room.
    pub(crate) fn skipped(&self) -> u64 {
        self.skipped.load(Ordering::Relaxed)
    }
}
