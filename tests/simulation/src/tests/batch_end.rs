//! Tests that replicas finish a synchronous batch of rollouts together.

use protocol::CostModel;

use super::{TENANT_A, finish};
use crate::load::{LARGE_MODEL, REQUEST_TIMEOUT, start_cluster};
use crate::random::SeededRandom;
use crate::workload::{Conversations, random_tokens};
use crate::world::{CacheShape, ClusterShape};

/// The way in which a trainer sends a batch.
#[derive(Debug, Clone, Copy)]
enum Calls {
    WholeBatch,
    EachGroup,
    EachResponse,
}

const BATCHES: u64 = 8;
const SHAPE: ClusterShape = ClusterShape {
    gateways: 1,
    step_tokens: 8192,
    cache: CacheShape { cost: CostModel::new(8000), ..CacheShape::with_pages(1024) },
    ..LARGE_MODEL
};

/// Returns 8 responses to a prompt. One response in 16 may be much longer than the others.
fn rollouts(random: &mut SeededRandom) -> Conversations {
    let prompt = random_tokens(random, 192);
    let with_response = |_| {
        let max_tokens = if random.below(16) == 0 { 5000 } else { 1500 };
        let tokens = random.between(100, max_tokens);
        [&prompt[..], &random_tokens(random, tokens)].concat().into()
    };
    (0..8).map(with_response).collect()
}

/// Returns the time of some batches, multiplied by the number of replicas.
fn replica_time(replicas: usize, groups: usize, calls: Calls) -> f64 {
    let mut world = start_cluster(1, ClusterShape { replicas, ..SHAPE });
    let mut random = SeededRandom::new(1);
    let mut time = 0;
    for _ in 0..BATCHES {
        let batch = (0..groups).map(|_| rollouts(&mut random));
        let requests = match calls {
            Calls::WholeBatch => vec![batch.collect()],
            Calls::EachGroup => batch.map(|group| vec![group]).collect(),
            Calls::EachResponse => batch.flatten().map(|conversation| vec![vec![conversation]]).collect(),
        };
        for items in requests {
            world.send_request(TENANT_A, 10 * REQUEST_TIMEOUT, items);
        }
        time += finish(&mut world);
    }
    time as f64 * replicas as f64
}

#[test]
fn replicas_finish_a_batch_together() {
    for (replicas, groups, minima) in [(2, 2, [0.93, 0.9, 0.9]), (2, 8, [0.96, 0.9, 0.94]), (8, 8, [0.87, 0.6, 0.75])] {
        let alone = replica_time(1, groups, Calls::WholeBatch);
        for (calls, minimum) in [Calls::WholeBatch, Calls::EachGroup, Calls::EachResponse].into_iter().zip(minima) {
            let efficiency = alone / replica_time(replicas, groups, calls);
            println!("{replicas} replicas, {groups} groups, {calls:?}: {efficiency:.3}");
            assert!(efficiency >= minimum);
        }
    }
}

#[test]
fn a_list_of_whole_conversations_is_divided_as_evenly_as_groups() {
    for (prompt_tokens, prompts, lengths) in [
        (300, 2, [60, 100, 150, 230, 360, 570, 900, 1400]),
        (300, 2, [1400, 60, 800, 120, 1100, 250, 600, 400]),
        (300, 2, [60, 250, 440, 630, 820, 1020, 1210, 1400]),
        (100, 3, [20, 30, 40, 50, 60, 70, 900, 3000]),
        (2000, 2, [100, 120, 140, 160, 180, 200, 220, 240]),
        (800, 6, [500; 8]),
    ] {
        let mut random = SeededRandom::new(1);
        let mut groups = Vec::new();
        for _ in 0..prompts {
            let prompt = random_tokens(&mut random, prompt_tokens);
            groups.push(
                lengths.map(|tokens| [&prompt[..], &random_tokens(&mut random, tokens)].concat().into()).to_vec(),
            );
        }
        let list = groups.concat().into_iter().map(|conversation| vec![conversation]).collect();

        let time = |replicas: usize, items: Vec<Conversations>| {
            let mut world = start_cluster(1, ClusterShape { replicas, ..SHAPE });
            world.send_request(TENANT_A, 10 * REQUEST_TIMEOUT, items);
            finish(&mut world) as f64 * replicas as f64
        };
        let alone = time(1, groups.clone());
        let as_list = alone / time(2, list);
        let as_groups = alone / time(2, groups);
        println!("{prompts} prompts of {prompt_tokens}, {lengths:?}: {as_list:.3}, as groups {as_groups:.3}");
        assert!(as_list >= 0.99 * as_groups && as_list >= 0.88);
    }
}
