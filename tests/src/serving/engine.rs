//! Tests `crates/client` as a library, with a gateway that responds out of order, breaks connections, is full, silent
//! or unavailable. Every item is returned once with its own response, in the requested order and within the limits.

use std::future::Future;
use std::time::Duration;

use client::{Client, Endpoint, Error, ItemAnswer, Options, Order, WorkItem};
use proto::v1::item::Input;
use proto::v1::{Item, Status};
use runtime::Network;
use tokio::runtime::Runtime;
use tokio::time::{sleep, timeout};

use crate::support::fake_gateway::{Behaviour, FakeGateway, score_of};

/// Runs the client on its own runtime, apart from the fake gateways.
fn run<T>(work: impl Future<Output = T>) -> T {
    Runtime::new().unwrap().block_on(work)
}

fn endpoints(fakes: &[&FakeGateway]) -> Vec<Endpoint> {
    let endpoint = |fake: &&FakeGateway| Endpoint::new(&*fake.address, Network::tcp(None, None), &*fake.address);
    fakes.iter().map(endpoint).collect()
}

fn text(text: impl Into<String>) -> Item {
    Input::Text(text.into()).into()
}

/// Returns items that are numbers, with the number as the token.
fn numbered_items(count: usize) -> impl tokio_stream::Stream<Item = WorkItem<usize>> + Send {
    tokio_stream::iter((0..count).map(|number| WorkItem::new(number, text(number.to_string()))))
}

/// Scores this number of items. Returns the responses and the number of retries.
fn answers(fakes: &[&FakeGateway], options: Options, count: usize) -> (Vec<ItemAnswer<usize>>, u64) {
    run(async {
        let mut scores = Client::connect(endpoints(fakes), options).await.unwrap().score(numbered_items(count));
        let mut answers = Vec::new();
        while let Some(answer) = scores.next().await {
            answers.push(answer.unwrap());
        }
        assert!(scores.next().await.is_none());
        (answers, scores.resent())
    })
}

/// Checks that each number has its own score, and returns the numbers.
#[track_caller]
fn check_answers(answers: Vec<ItemAnswer<usize>>) -> Vec<usize> {
    for ItemAnswer { token, results } in &answers {
        let score = results[0].as_ref().unwrap();
        assert_eq!((results.len(), Some(score.score)), (1, score_of(&token.to_string())), "{token}");
    }
    answers.into_iter().map(|answer| answer.token).collect()
}

#[test]
fn answers_come_in_input_or_completion_order_as_configured() {
    let fake = FakeGateway::start(Behaviour { reversed_batch: 7, ..Behaviour::default() });
    let (in_order, _) = answers(&[&fake], Options::default(), 100);
    assert_eq!(check_answers(in_order), (0..100).collect::<Vec<_>>());

    let (as_done, _) = answers(&[&fake], Options { order: Order::Completion, ..Options::default() }, 100);
    let mut seen = check_answers(as_done);
    assert_eq!(seen[..7], [6, 5, 4, 3, 2, 1, 0]);
    seen.sort_unstable();
    assert_eq!(seen, (0..100).collect::<Vec<_>>());
}

#[test]
fn unanswered_items_are_resent_when_a_stream_breaks() {
    let fake = FakeGateway::start(Behaviour { reversed_batch: 4, break_after: [6, 9].into(), ..Behaviour::default() });
    let (answers, resent) = answers(&[&fake], Options::default(), 60);
    assert_eq!(check_answers(answers), (0..60).collect::<Vec<_>>());
    assert!(resent > 0 && fake.recorded().streams.len() == 3, "{resent}");
}

#[test]
fn a_gateway_that_goes_away_is_replaced() {
    let stalling = || Behaviour { max_responses: 150, ..Behaviour::default() };
    let mut fakes = vec![FakeGateway::start(stalling()), FakeGateway::start(stalling())];
    let endpoints = endpoints(&[&fakes[0], &fakes[1]]);

    let seen = run(async {
        let mut scores = Client::connect(endpoints, Options::default()).await.unwrap().score(numbered_items(200));
        let mut seen = 0;
        while let Some(answer) = scores.next().await {
            check_answers(vec![answer.unwrap()]);
            seen += 1;
            if seen == 50 {
                fakes.retain(|fake| fake.recorded().responses == 0);
            }
        }
        assert_eq!(fakes.len(), 1);
        seen
    });

    assert_eq!(seen, 200);
    assert!(fakes[0].recorded().responses >= 50);
}

#[test]
fn items_and_bytes_without_an_answer_are_bounded() {
    let check_sent = |options: Options, bytes: usize, expected: usize| {
        let fake = FakeGateway::start(Behaviour { silent: true, ..Behaviour::default() });
        let endless = std::iter::repeat_with(move || WorkItem::new((), text("1".repeat(bytes))));
        let sent = || fake.recorded().streams.first().map_or(0, Vec::len);
        run(async {
            let client = Client::connect(endpoints(&[&fake]), options).await.unwrap();
            let mut scores = client.score(tokio_stream::iter(endless));
            let filled = async {
                while sent() < expected {
                    sleep(Duration::from_millis(5)).await;
                }
                // time for further items to arrive, if there were any
                sleep(Duration::from_millis(500)).await;
            };
            tokio::select! {
                _ = scores.next() => panic!("nobody answers"),
                filled = timeout(Duration::from_secs(120), filled) => filled.unwrap(),
            }
        });
        assert_eq!(sent(), expected);
    };

    check_sent(Options { max_items: 10, ..Options::default() }, 10, 10);
    // the last item may exceed the limit
    check_sent(Options { max_bytes: 5000, ..Options::default() }, 1000, 5);
}

#[test]
fn unavailable_items_are_resent_until_patience_ends() {
    let fake = FakeGateway::start(Behaviour { first_unavailable: true, ..Behaviour::default() });
    let (scored, resent) = answers(&[&fake], Options::default(), 30);
    assert_eq!((check_answers(scored).len(), resent), (30, 30));

    let never = FakeGateway::start(Behaviour { never_available: true, ..Behaviour::default() });
    let (failed, _) =
        answers(&[&never], Options { progress_timeout: Duration::from_millis(500), ..Options::default() }, 2);
    let failures = failed.iter().map(|answer| answer.results[0].as_ref().unwrap_err().status).collect::<Vec<_>>();
    assert_eq!(failures, [Status::Unavailable; 2]);
}

#[test]
fn items_can_have_their_own_timeout() {
    let fake = FakeGateway::start(Behaviour { queue_full_calls: 3, ..Behaviour::default() });
    let (scored, resent) =
        answers(&[&fake], Options { timeout: Some(Duration::from_secs(20)), ..Options::default() }, 10);
    assert_eq!((check_answers(scored).len(), resent, fake.recorded().streams.len()), (10, 3, 0));

    let slow = FakeGateway::start(Behaviour { delay: Duration::from_secs(60), ..Behaviour::default() });
    let (late, _) = answers(&[&slow], Options { timeout: Some(Duration::from_millis(300)), ..Options::default() }, 1);
    assert_eq!(late[0].results[0].as_ref().unwrap_err().status, Status::DeadlineExceeded);
}

#[test]
fn empty_and_oversized_items_keep_their_position() {
    let fake = FakeGateway::start(Behaviour { reversed_batch: 2, max_message_bytes: 50, ..Behaviour::default() });
    let work = [
        WorkItem::new('a', text("1")),
        WorkItem::none('b'),
        WorkItem::new('c', text("2".repeat(99))),
        WorkItem::new('d', text("3")),
    ];

    run(async {
        let client = Client::connect(endpoints(&[&fake]), Options::default()).await.unwrap();
        let mut scores = client.score(tokio_stream::iter(work));
        let mut seen = Vec::new();
        while let Some(Ok(ItemAnswer { token, results })) = scores.next().await {
            if token == 'c' {
                let failure = results[0].as_ref().unwrap_err();
                assert!(failure.message.contains("limits.message"), "{failure}");
            }
            seen.push((token, results.first().map(|result| result.as_ref().map(|score| score.score).ok())));
        }
        assert_eq!(seen, [('a', Some(Some(0.1))), ('b', None), ('c', Some(None)), ('d', Some(Some(0.3)))]);
    });
}

#[test]
fn cancelling_next_loses_no_answers() {
    let fake = FakeGateway::start(Behaviour {
        delay: Duration::from_millis(3),
        break_after: [9].into(),
        ..Behaviour::default()
    });

    run(async {
        let mut scores =
            Client::connect(endpoints(&[&fake]), Options::default()).await.unwrap().score(numbered_items(40));
        let mut seen = Vec::new();
        loop {
            match timeout(Duration::from_millis(1), scores.next()).await {
                Ok(Some(answer)) => seen.extend(check_answers(vec![answer.unwrap()])),
                Ok(None) => break,
                Err(_) => {}
            }
        }
        assert_eq!(seen, (0..40).collect::<Vec<_>>());
    });
}

#[test]
fn connect_returns_typed_errors() {
    let fake = FakeGateway::start(Behaviour { models: vec!["a", "b"], ..Behaviour::default() });
    let refused = |options| run(Client::connect(endpoints(&[&fake]), options)).map(|_| ()).unwrap_err();
    assert!(matches!(refused(Options::default()), Error::Model { served, .. } if served == ["a", "b"]));

    let reading = proto::v1::Options { model: "a".to_owned(), max_length: 101, ..Default::default() };
    let error = refused(Options { request_options: reading, ..Options::default() });
    assert!(matches!(error, Error::Length { wanted: 101, limit: 100, .. }), "{error}");

    assert!(matches!(run(Client::connect(Vec::new(), Options::default())), Err(Error::NoEndpoint)));

    let gone = Endpoint::new("gone", Network::tcp(None, None), "127.0.0.1:1");
    let options = Options { progress_timeout: Duration::from_millis(100), ..Options::default() };
    let error = run(Client::connect(vec![gone], options)).map(|_| ()).unwrap_err();
    assert!(matches!(&error, Error::Unreachable { endpoint, .. } if endpoint == "gone"), "{error}");
}
