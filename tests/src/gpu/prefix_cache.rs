//! Tests the prefix cache on GPUs: steps in flight, overlapped steps, and the memory of the pool. The kernels have
//! their own checks, and `crate::numerics::prefix_bits` compares the bits of random trees.

use std::ops::Range;
use std::sync::Arc;

use collective::Solo;
use model::{
    AttentionKernel, CacheAccess, CacheWrite, CachedPrefix, Compute, Device, Dtype, Footprint, GpuOptions, Model,
    PackedBatch, PageBytes, PoolSize, Segment,
};
use protocol::{PAGE_TOKENS, empty_prefix_digest, page_digests};

use super::fake::Machine;
use super::{compute, load_rank};
use crate::support::replica;

/// A checkpoint with attention and gated delta rules.
const HYBRID: &str = "qwen3_5";

/// A conversation with its own slots in the pool.
struct PagedConversation {
    tokens: Vec<u32>,
    /// The slot of its first page, and of the state after it. Those of the next pages follow.
    first_slot: usize,
    has_states: bool,
}

impl PagedConversation {
    /// Returns the conversation with this index among several of the same length.
    fn new(checkpoint: &str, index: usize, length: usize) -> Self {
        Self {
            tokens: (0..length).map(|position| (3 + (position * position + 31 * index) % 500) as u32).collect(),
            first_slot: index * (length / PAGE_TOKENS),
            has_states: replica::config(checkpoint).delta_rule.is_some(),
        }
    }

    /// Adds some positions to a step. It reads the pages before them, and writes those that end in them.
    fn add_to(&self, batch: &mut PackedBatch, positions: Range<usize>) {
        let first_row = batch.tokens.len();
        let slot = |page: usize| (self.first_slot + page) as u32;
        let cached_pages = positions.start / PAGE_TOKENS;

        if let Some(digest) = page_digests(empty_prefix_digest(0), &self.tokens[..positions.start]).last() {
            let pages = (0..cached_pages).map(slot).collect();
            let state = self.has_states.then(|| slot(cached_pages - 1));
            batch.cache.prefixes.push(CachedPrefix { first_row, pages, state, digest });
        }
        for page in cached_pages..positions.end / PAGE_TOKENS {
            let write =
                CacheWrite { slot: slot(page), last_row: first_row + (page + 1 - cached_pages) * PAGE_TOKENS - 1 };
            batch.cache.page_writes.push(write);
            batch.cache.state_writes.extend(self.has_states.then_some(write));
        }

        batch.tokens.extend(&self.tokens[positions.clone()]);
        batch.ends.push(batch.segments.len());
        let rows = first_row..batch.tokens.len();
        batch.segments.push(Segment { rows, position: positions.start, parent: None, adapter: 0 });
    }
}

/// Returns the step with the same positions of each conversation.
fn step(conversations: &[PagedConversation], positions: Range<usize>) -> PackedBatch {
    let mut batch = PackedBatch::default();
    conversations.iter().for_each(|conversation| conversation.add_to(&mut batch, positions.clone()));
    batch
}

fn without_cache(batch: PackedBatch) -> PackedBatch {
    PackedBatch { cache: CacheAccess::default(), ..batch }
}

fn pool(slots: usize) -> PoolSize {
    PoolSize { pages: slots, states: slots }
}

fn gpu(step_tokens: usize, pool: PoolSize) -> Compute {
    Compute { step_tokens, pool, ..compute(Device::Cuda(0), Dtype::Bf16) }
}

fn load(checkpoint: &str, compute: &Compute) -> Model {
    load_rank(checkpoint, Arc::new(Solo), compute).unwrap()
}

#[test]
fn a_conversation_longer_than_a_step_keeps_its_bits_in_whatever_order_results_are_taken() {
    Machine::with_gpus(1).run(|| {
        for (checkpoint, attention) in [("gemma2-v5", AttentionKernel::Plain), (HYBRID, AttentionKernel::Fast)] {
            let options = GpuOptions { attention, ..GpuOptions::DEFAULT };
            let conversation = [PagedConversation::new(checkpoint, 0, 270)];
            let whole = load(checkpoint, &Compute { gpu: options, ..gpu(270, PoolSize::NONE) });
            let expected = |end: usize| whole.forward(&without_cache(step(&conversation, 0..end))).unwrap();

            let model = load(checkpoint, &Compute { gpu: options, ..gpu(128, pool(4)) });
            let submit = |positions| model.submit(&step(&conversation, positions)).unwrap();
            drop(submit(0..64));
            let no_results = model.submit(&PackedBatch { ends: Vec::new(), ..step(&conversation, 64..128) }).unwrap();
            let earlier = submit(128..256);
            let later = submit(256..270);

            assert_eq!(later.wait().unwrap(), expected(270), "{checkpoint}");
            assert_eq!(earlier.wait().unwrap(), expected(256), "{checkpoint}");
            assert_eq!(no_results.wait().unwrap().len(), 0);
        }
    });
}

/// The step has two parts. The second begins at row 2112, inside the second page of a conversation.
#[test]
fn pages_and_states_are_written_across_the_parts_of_a_large_step() {
    Machine::with_gpus(2).run(|| {
        for checkpoint in fuzz::by_depth(vec![HYBRID], vec!["llama-sharded", HYBRID]) {
            let conversations: Vec<_> = (0..31).map(|index| PagedConversation::new(checkpoint, index, 135)).collect();
            let gpus = (0..2).map(|ordinal| Compute { device: Device::Cuda(ordinal), ..gpu(4200, pool(62)) });
            let replica = replica::load_with(checkpoint, 2, gpus.collect());
            let scores = |step| replica.collect(step).unwrap().into_iter().map(Result::unwrap).collect::<Vec<_>>();

            let writing = replica.submit(step(&conversations, 0..135));
            let reading = replica.submit(step(&conversations, 128..135));
            assert_eq!(scores(writing), scores(reading), "{checkpoint}");
        }
    });
}

/// Tenants that do not share pages write the same rows to different slots.
#[test]
fn the_plan_of_a_step_has_room_to_write_every_slot() {
    Machine::with_gpus(1).run(|| {
        let size = pool(500);
        let model = load(HYBRID, &gpu(64, size));
        let conversation = [PagedConversation { first_slot: size.pages - 1, ..PagedConversation::new(HYBRID, 0, 70) }];
        let expected = load(HYBRID, &gpu(70, PoolSize::NONE)).forward(&without_cache(step(&conversation, 0..70)));

        let writes: Vec<_> = (0..size.pages as u32).map(|slot| CacheWrite { slot, last_row: 63 }).collect();
        let cache = CacheAccess::new(Vec::new(), writes.clone(), writes);
        model.forward(&PackedBatch { cache, ..step(&conversation, 0..64) }).unwrap();
        assert_eq!(model.forward(&step(&conversation, 64..70)).unwrap(), expected.unwrap());
    });
}

#[test]
fn a_pool_takes_its_planned_memory_and_gives_it_back() {
    Machine::with_gpus(1).set("FAKE_CUDA_MEMORY", 1 << 30).run(|| {
        let compute = gpu(128, PoolSize::NONE);
        let free_bytes = || compute.free_memory().unwrap().unwrap();
        let config = replica::config(HYBRID);
        let model = load(HYBRID, &compute);
        let without_pool = free_bytes();

        let size = PoolSize { pages: 300, states: 100 };
        let bytes = PageBytes::new(&config, 1, &compute);
        let planned = Footprint::new(&config, 1, &compute, &[]).unwrap().with_pool(bytes, size, 128).pool;
        model.resize_pool(size).unwrap();
        let taken = without_pool - free_bytes();
        assert!(bytes.page * size.pages < taken && taken <= planned, "{taken} of {planned}");

        // the pool is freed after the step that writes to it
        let conversation = [PagedConversation::new(HYBRID, 0, 100)];
        let in_flight = model.submit(&step(&conversation, 0..100)).unwrap();
        let too_large = PoolSize { pages: (2 << 30) / bytes.page, states: 0 };
        let error = model.resize_pool(too_large).unwrap_err().to_string();
        assert!(error.contains("GiB more are needed"), "{error}");
        assert!(without_pool - free_bytes() < taken / 2);
        assert_eq!(model.forward(&without_cache(step(&conversation, 0..100))).unwrap(), in_flight.wait().unwrap());

        let refused = load_rank(HYBRID, Arc::new(Solo), &gpu(128, too_large)).map(drop).unwrap_err().to_string();
        assert!(refused.contains("prefix cache 2.0 GiB"), "{refused}");
    });
}
