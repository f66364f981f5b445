//! Tests shard workers over loopback, without a gateway. Ranks in one process or in several compute the same bits. An
//! epoch ends when a worker is lost, and a new one starts when it is back. Peers that do not match are refused with a
//! reason.

use std::io::Write as _;
use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::time::Duration;

use discovery::{Incarnation, Key, Registry};
use proto::Message as _;
use proto::shard::v1::{self as wire, RankRecord};
use protocol::Versions;
use runtime::Ended;
use runtime::server::ConnectionLimits;
use shard::{Patience, WorkerOptions};
use tonic::Code;
use wire::attach_response::Message as FromReplica;

use crate::support::replica;
use crate::support::worker::{
    MODEL, RunningWorker, VERSION_1, WAIT_TIMEOUT, attach, attach_with_hello, gateway_hello, join, options, piece,
    score, send_message, sequences, start, wait_for_serving, worker_hello,
};

/// Waits for a rank's record and returns it.
async fn wait_for_record(registry: &Registry, rank: u32) -> RankRecord {
    let key = Key::new(protocol::registry::rank("a", rank)).unwrap();
    let deadline = tokio::time::Instant::now() + WAIT_TIMEOUT;
    loop {
        let members = registry.list(&key.folder()).await.unwrap();
        if let Some(member) = members.iter().find(|member| member.key == key) {
            return RankRecord::decode(&*member.value).unwrap();
        }
        assert!(tokio::time::Instant::now() < deadline, "no record of rank {rank}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn ranks_in_one_process_and_in_several_compute_the_same_bits() {
    for (world_size, splits) in
        [(1, vec![vec![0..1]]), (2, vec![vec![0..2], vec![0..1, 1..2]]), (4, vec![vec![0..2, 2..4]])]
    {
        let expected = replica::scores(&replica::load(MODEL, world_size, world_size), &sequences());
        for split in splits {
            let registry = Registry::memory();
            let mut running = Vec::new();
            for ranks in split.clone() {
                running.push(start(&registry, options(ranks, world_size)).await);
            }

            let scores = score(&wait_for_serving(&registry, 0).await, "t").await;
            assert_eq!(scores, expected, "{split:?}");

            // a worker releases its claims when it leaves
            for worker in &running {
                worker.stop.cancel();
            }
            for worker in running {
                let left = tokio::time::timeout(WAIT_TIMEOUT, worker.task).await;
                left.unwrap_or_else(|_| panic!("{split:?}: a worker does not leave")).unwrap().unwrap();
            }
            assert_eq!(registry.list(&Key::new("replicas").unwrap().below()).await.unwrap(), []);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_gateway_that_renders_tools_needs_the_same_template_for_them() {
    let registry = Registry::memory();
    let _worker = start(&registry, WorkerOptions { tool_template_digest: "a".to_owned(), ..options(0..1, 1) }).await;
    let leading = wait_for_serving(&registry, 0).await;

    // released gateways refuse tools, and send no digest
    for (digest, is_accepted) in [(None, true), (Some("a"), true), (Some("b"), false), (Some(""), false)] {
        let tool_template_digest = digest.map(str::to_owned);
        let hello = wire::GatewayHello { tool_template_digest, ..gateway_hello(&leading, Versions::CURRENT, "t") };
        assert_eq!(attach_with_hello(&leading, hello).await.is_ok(), is_accepted, "{digest:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_adapter_is_offered_only_to_gateways_that_have_its_rules() {
    let mut options = options(0..1, 1);
    options.fingerprints.adapters = [("padded".into(), "g".into()), ("plain".into(), "h".into())].into();
    options.adapter_rules = [("padded".to_owned(), "before the padding".to_owned())].into();
    let registry = Registry::memory();
    let _worker = start(&registry, options).await;
    let leading = wait_for_serving(&registry, 0).await;

    for (rules, offered) in
        [(None, &["plain"][..]), (Some("other"), &["plain"]), (Some("before the padding"), &["padded", "plain"])]
    {
        let adapter_rules = rules.map(|rules| ("padded".to_owned(), rules.to_owned())).into_iter().collect();
        let hello = wire::GatewayHello { adapter_rules, ..gateway_hello(&leading, Versions::CURRENT, "t") };
        let (_sender, mut answers) = attach_with_hello(&leading, hello).await.unwrap();
        let FromReplica::Welcome(welcome) = answers.message().await.unwrap().unwrap().message.unwrap() else {
            panic!()
        };
        assert_eq!(welcome.adapters.iter().map(|adapter| &adapter.name).collect::<Vec<_>>(), offered);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn gateways_of_version_1_or_without_a_proof_are_refused_with_a_reason() {
    let registry = Registry::memory();
    let _worker = start(&registry, options(0..1, 1)).await;
    let record = wait_for_serving(&registry, 0).await;

    let unproven = wire::GatewayHello { leader: Vec::new(), ..gateway_hello(&record, Versions::CURRENT, "t") };
    for (hello, reason) in [
        (gateway_hello(&record, VERSION_1, "t"), "no common version of the inner protocol: 2 to 2 here, 1 to 1 there"),
        (unproven, "an incarnation must have 16 bytes"),
    ] {
        assert_eq!(attach_with_hello(&record, hello).await.err().unwrap().message(), reason);
    }

    assert_eq!(score(&record, "t").await.len(), sequences().len(), "the others are served");
}

/// Sends all kinds of requests to a leader without having a claim, with a guessed epoch. Returns the error messages.
async fn probe_as_stranger(record: &RankRecord, open: u64) -> Vec<String> {
    let mut errors = Vec::new();
    let incarnation = Incarnation::random();
    for (speaks, epoch) in [VERSION_1, Versions::CURRENT]
        .into_iter()
        .flat_map(|versions| [0, open, open + 1].map(|epoch| (versions, epoch)))
    {
        let hello = wire::WorkerHello {
            protocol: Some(speaks.into()),
            fingerprint: "guessed".to_owned(),
            ..worker_hello(record, epoch, incarnation)
        };
        // also for no ranks at all, and for ranks that the replica does not have
        for (first_rank, ranks) in [(1, 1), (1, 0), (9, 1)] {
            errors.push(join(record, wire::WorkerHello { first_rank, ranks, ..hello.clone() }).await.unwrap_err());
        }
        let hello = wire::GatewayHello {
            protocol: Some(speaks.into()),
            epoch,
            text_digest: "t".to_owned(),
            leader: incarnation.number().to_be_bytes().to_vec(),
            ..wire::GatewayHello::default()
        };
        errors.extend(attach_with_hello(record, hello).await.err());
    }
    errors.into_iter().map(|status| status.message().to_owned()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn strangers_learn_no_epoch_or_fingerprint_and_cannot_block_forming() {
    let registry = Registry::memory();
    // raises the epoch's number, so that it is not found in a message by chance
    let other = registry.claim(&[Key::new("other").unwrap()], Incarnation::random(), b"").await.unwrap();
    for _ in 0..7000 {
        other.update(b"").await.unwrap();
    }

    let options = |ranks| {
        let options = options(ranks, 2);
        // no timeout removes the strangers, so a leader that waited for them would never serve
        let connections = ConnectionLimits {
            most: NonZeroUsize::new(100).unwrap(),
            head: 10 * WAIT_TIMEOUT,
            idle: 10 * WAIT_TIMEOUT,
            ..ConnectionLimits::default()
        };
        WorkerOptions { fingerprint: "finger-4711".to_owned(), connections, ..options }
    };
    let _leader = start(&registry, options(0..1)).await;
    let leader = wait_for_record(&registry, 0).await;

    // more connections than the limit; some send nothing, others a part of HTTP/2's preface
    let preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
    let silent = |number: usize| {
        let mut stream = std::net::TcpStream::connect(&leader.address).unwrap();
        stream.write_all(&preface[..number % (preface.len() + 1)]).unwrap();
        stream
    };
    let silent: Vec<_> = (0..200).map(silent).collect();

    let _follower = start(&registry, options(1..2)).await;
    let leading = wait_for_serving(&registry, 0).await;
    drop(silent);

    let errors = probe_as_stranger(&leader, leading.epoch).await;
    assert!(errors.len() > 6 && leading.epoch > 7000);
    for message in errors {
        assert!(!message.contains("4711") && !message.contains(&leading.epoch.to_string()), "{message}");
    }
    assert_eq!(score(&leading, "t").await.len(), sequences().len());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_drain_with_nothing_left_is_finished_at_once() {
    let registry = Registry::memory();
    let patience = Patience { drain: Duration::ZERO, ..Patience::default() };
    let worker = start(&registry, WorkerOptions { patience, ..options(0..1, 1) }).await;
    wait_for_serving(&registry, 0).await;

    worker.stop.cancel();
    assert_eq!(tokio::time::timeout(WAIT_TIMEOUT, worker.task).await.unwrap().unwrap().unwrap(), Ended::Finished);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_drain_that_abandons_work_ends_as_gave_up() {
    let registry = Registry::memory();
    let patience = Patience { drain: Duration::ZERO, ..Patience::default() };
    // the last step is not full, so it waits until the drain begins
    let worker = start(&registry, WorkerOptions { patience, linger: WAIT_TIMEOUT, ..options(0..1, 1) }).await;
    let record = wait_for_serving(&registry, 0).await;

    let (sender, mut answers) = attach(&record, "t", record.epoch).await.unwrap();
    for (number, sequence) in sequences().iter().enumerate() {
        send_message(&sender, piece(number as u64, &[sequence])).await;
    }

    // wait until one of several steps is done
    while !matches!(answers.message().await.unwrap().unwrap().message, Some(FromReplica::Results(_))) {}

    worker.stop.cancel();
    assert_eq!(tokio::time::timeout(WAIT_TIMEOUT, worker.task).await.unwrap().unwrap().unwrap(), Ended::GaveUp);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deleted_claim_is_restored_without_ending_the_epoch() {
    let registry = Registry::memory();
    let _worker = start(&registry, options(0..1, 1)).await;
    let before = wait_for_serving(&registry, 0).await;
    let key = Key::new(protocol::registry::rank("a", 0)).unwrap();

    for _ in 0..3 {
        let member = registry.list(&key.folder()).await.unwrap().remove(0);
        // this removes the record with this revision, as etcdctl would
        registry.close_epoch(&key, member.revision).await.unwrap();
        let after = wait_for_serving(&registry, 0).await;
        assert_eq!((after.record, after.holder), (before.record.clone(), before.holder));
    }
    assert_eq!(score(&before, "t").await.len(), sequences().len());
}

/// Returns for each sequence if the ranks' checksums agree, when rank 1 has other weights than rank 0.
async fn agreements(weights: PathBuf) -> Vec<bool> {
    let registry = Registry::memory();
    let mut follower = options(1..2, 2);
    follower.ranks.weights = vec![weights].into();
    let workers = [start(&registry, options(0..1, 2)).await, start(&registry, follower).await];

    let record = wait_for_serving(&registry, 0).await;
    let (sender, mut answers) = attach(&record, "t", record.epoch).await.unwrap();
    let sequences = sequences();
    let tails: Vec<&[u32]> = sequences.iter().map(|sequence| &**sequence).collect();
    send_message(&sender, piece(0, &tails)).await;

    let mut agree = vec![None; sequences.len()];
    while agree.iter().any(Option::is_none) {
        let message = tokio::time::timeout(WAIT_TIMEOUT, answers.message()).await.unwrap().unwrap().unwrap();
        let Some(FromReplica::Results(results)) = message.message else { continue };
        for computed in results.computed {
            agree[computed.conversation as usize] = Some(computed.checksums[0] == computed.checksums[1]);
        }
    }

    workers.iter().for_each(RunningWorker::abort);
    agree.into_iter().map(Option::unwrap).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn checksums_detect_a_wrong_embedding_on_one_rank() {
    let folder = tempfile::tempdir().unwrap();
    // the first step of an epoch has the lowest ids
    let occurrences = |token: &u32| sequences().iter().filter(|sequence| sequence.contains(token)).count();
    let total = sequences().len();
    let token = (100..700).find(|token| (1..total).contains(&occurrences(token))).unwrap();

    let weights = crate::support::broken_model::with_another_row(MODEL, token, folder.path());
    let unseen: Vec<bool> = sequences().iter().map(|sequence| !sequence.contains(&token)).collect();
    assert_eq!(agreements(weights).await, unseen);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_worker_that_dies_ends_the_epoch_and_the_next_one_gives_the_same_bits() {
    let registry = Registry::memory();
    let leader = start(&registry, options(0..1, 2)).await;
    let mut follower = start(&registry, options(1..2, 2)).await;
    let mut record = wait_for_serving(&registry, 0).await;
    let scores = score(&record, "t").await;

    for _ in 0..3 {
        let (_sender, mut answers) = attach(&record, "t", record.epoch).await.unwrap();
        follower.task.abort();
        // the connection to the gateway ends with the epoch
        let ended = async { while let Ok(Some(_)) = answers.message().await {} };
        tokio::time::timeout(WAIT_TIMEOUT, ended).await.unwrap();

        follower = start(&registry, options(1..2, 2)).await;
        record = wait_for_serving(&registry, record.epoch).await;
        assert_eq!(score(&record, "t").await, scores);
    }

    leader.stop.cancel();
    tokio::time::timeout(WAIT_TIMEOUT, leader.task).await.unwrap().unwrap().unwrap();
    drop(follower);
}

#[tokio::test(flavor = "multi_thread")]
async fn mismatched_gateways_and_invalid_pieces_are_refused_with_a_reason() {
    let registry = Registry::memory();
    let _worker = start(&registry, options(0..1, 1)).await;
    let record = wait_for_serving(&registry, 0).await;
    let refused = |digest: &'static str, epoch| {
        let record = record.clone();
        async move { attach(&record, digest, epoch).await.err().unwrap() }
    };

    let other = refused("another", record.epoch).await;
    assert_eq!(other.code(), Code::FailedPrecondition);
    assert!(other.message().contains("tokenizer"), "{other}");

    let past = refused("t", record.epoch + 7).await;
    assert_eq!(past.code(), Code::Unavailable);

    // errors of a piece concern single conversations
    let (sender, mut answers) = attach(&record, "t", record.epoch).await.unwrap();
    let good = &*sequences()[0];
    send_message(&sender, piece(3, &[good, &[9_999_999], &vec![5; 2049], &[]])).await;

    let mut rejected = Vec::new();
    let mut scored = 0;
    while rejected.len() < 3 || scored < 1 {
        match answers.message().await.unwrap().unwrap().message.unwrap() {
            FromReplica::Rejections(batch) => rejected.extend(batch.rejections),
            FromReplica::Results(results) => scored += results.computed.len(),
            _ => {}
        }
    }

    let problems: Vec<_> =
        rejected.iter().map(|rejection| (rejection.conversation, rejection.problem.as_str())).collect();
    assert_eq!(problems.len(), 3);
    assert!(problems[0].0 == 1 && problems[0].1.contains("outside the vocabulary"), "{problems:?}");
    assert!(problems[1].0 == 2 && problems[1].1.contains("2049 tokens"), "{problems:?}");
    assert!(problems[2].0 == 3 && problems[2].1.contains("empty"), "{problems:?}");

    // a piece that is sent again before it is computed is a protocol error
    for _ in 0..50 {
        send_message(&sender, piece(7, &[good])).await;
    }
    let status = loop {
        match answers.message().await {
            Ok(Some(_)) => {}
            Ok(None) => panic!("the line ended without a reason"),
            Err(status) => break status,
        }
    };
    assert_eq!(status.code(), Code::InvalidArgument);
}
