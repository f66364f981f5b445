//! Tests of the TCP collective over loopback: sums equal those of threads, and every failure ends the group.

use std::sync::Barrier;
use std::thread;

use super::message::MAGIC;
use super::*;
use crate::threads;

pub(crate) const GROUP: TcpGroup =
    TcpGroup { id: 7, world_size: 3, connect_timeout: Duration::from_secs(60), read_timeout: Duration::from_secs(60) };

fn listener() -> (TcpListener, SocketAddr) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    (listener, address)
}

pub(crate) fn on_each_rank<T: Send>(group: TcpGroup, work: impl Fn(Tcp) -> T + Sync) -> Vec<T> {
    let (listener, address) = listener();
    let join = |rank| match rank {
        0 => Tcp::lead(&listener, group).unwrap(),
        _ => Tcp::follow(address, rank, group).unwrap(),
    };
    let join = &join;
    let work = &work;

    thread::scope(|scope| {
        let ranks: Vec<_> = (0..group.world_size).map(|rank| scope.spawn(move || work(join(rank)))).collect();
        ranks.into_iter().map(|rank| rank.join().unwrap()).collect()
    })
}

fn part(rank: usize, round: usize) -> Vec<f32> {
    // every second round takes several chunks
    let count = if round % 2 == 1 { 75_000 } else { 3000 };
    (0..count).map(|i| ((i * 31 + rank * 17 + round * 7) as f32).sin() * 1e3).collect()
}

fn bits(numbers: &[f32]) -> Vec<u32> {
    numbers.iter().copied().map(f32::to_bits).collect()
}

/// Returns the sum of some rows over all ranks.
fn sum(collective: &dyn Collective, rows: Vec<f32>) -> Result<Vec<f32>, Error> {
    let mut rows = Activations::new(rows, 60);
    collective.all_reduce(&mut rows).map(|()| rows.values().to_vec())
}

#[test]
fn tcp_sums_match_thread_sums_bit_for_bit() {
    let rounds = 20;
    let run_rounds = |collective: &dyn Collective| -> Vec<_> {
        (0..rounds).map(|round| bits(&sum(collective, part(collective.rank(), round)).unwrap())).collect()
    };

    let over_tcp = on_each_rank(GROUP, |rank| run_rounds(&rank));
    let over_threads: Vec<_> = thread::scope(|scope| {
        let ranks: Vec<_> = threads(3).into_iter().map(|rank| scope.spawn(move || run_rounds(&rank))).collect();
        ranks.into_iter().map(|rank| rank.join().unwrap()).collect()
    });
    assert_eq!(over_tcp, over_threads);
}

#[test]
fn broadcast_delivers_the_values_of_the_root_to_every_rank() {
    for root in 0..3 {
        let results = on_each_rank(GROUP, |rank| bits(&rank.broadcast(Some(part(rank.rank(), 1)), root).unwrap()));
        assert_eq!(results, vec![bits(&part(root, 1)); 3]);
    }
}

#[test]
fn silent_or_incomplete_handshakes_do_not_delay_forming_and_get_no_reply() {
    let (listener, address) = listener();
    let stranger = |number: usize| {
        let mut stream = TcpStream::connect(address).unwrap();
        let other = TcpGroup { id: 8, ..GROUP };
        let hello = if number % 10 == 9 { hello(1, other) } else { hello(1, GROUP) };
        stream.write_all(&hello[..if number % 10 == 9 { HELLO_BYTES } else { number % HELLO_BYTES }]).unwrap();
        stream
    };
    let strangers: Vec<_> = (0..100).map(stranger).collect();

    // a leader that waited for a stranger would outlast the timeout of its followers
    let patient =
        TcpGroup { connect_timeout: 10 * GROUP.connect_timeout, read_timeout: 10 * GROUP.read_timeout, ..GROUP };
    thread::scope(|scope| {
        let others = [1, 2].map(|rank| scope.spawn(move || Tcp::follow(address, rank, GROUP).unwrap()));
        let _leader = Tcp::lead(&listener, patient).unwrap();
        others.into_iter().for_each(|rank| drop(rank.join().unwrap()));
    });

    for mut stream in strangers {
        let mut received = Vec::new();
        // the end of the stream, or a reset
        let _ = stream.read_to_end(&mut received);
        assert!(received.is_empty(), "{received:?}");
    }
}

#[test]
fn a_broadcast_without_data_at_the_root_fails_on_every_rank() {
    let results = on_each_rank(GROUP, |rank| rank.broadcast(None, 1).map(drop).is_err());
    assert_eq!(results, [true; 3]);
}

#[test]
fn a_rank_that_leaves_frees_all_others() {
    for leaving_rank in 0..3 {
        let results =
            on_each_rank(GROUP, |rank| (rank.rank() != leaving_rank).then(|| sum(&rank, part(0, 0)).is_err()));
        let expected: Vec<_> = (0..3).map(|rank| (rank != leaving_rank).then_some(true)).collect();
        assert_eq!(results, expected);
    }
}

#[test]
fn a_hung_rank_is_given_up_while_it_is_still_connected() {
    let group = TcpGroup { world_size: 2, read_timeout: Duration::from_millis(300), ..GROUP };
    let given_up = Barrier::new(2);
    let results = on_each_rank(group, |rank| {
        let result = (rank.rank() == 0).then(|| sum(&rank, part(0, 0)));
        given_up.wait();
        result
    });
    assert!(matches!(results[0], Some(Err(Error::RankLeft { rank: 1 }))));
}

mod timed {
    use super::*;

    #[test]
    fn a_hung_rank_times_out() {
        let group = TcpGroup {
            world_size: 2,
            connect_timeout: Duration::from_millis(300),
            read_timeout: Duration::from_millis(300),
            ..GROUP
        };
        let waited = on_each_rank(group, |rank| match rank.rank() {
            0 => {
                let start = Instant::now();
                assert!(matches!(sum(&rank, part(0, 0)), Err(Error::RankLeft { rank: 1 })));
                start.elapsed()
            }
            _ => {
                thread::sleep(Duration::from_millis(900));
                Duration::ZERO
            }
        });
        assert!(waited[0] >= Duration::from_millis(250) && waited[0] < Duration::from_millis(800), "{waited:?}");
    }
}

#[test]
fn abort_unblocks_a_waiting_rank() {
    let group = TcpGroup { world_size: 2, ..GROUP };
    let results = on_each_rank(group, |rank| match rank.rank() {
        0 => thread::scope(|scope| {
            let waiting = scope.spawn(|| sum(&rank, part(0, 0)).is_err());
            thread::sleep(Duration::from_millis(100));
            rank.abort();
            waiting.join().unwrap()
        }),
        _ => {
            thread::sleep(Duration::from_millis(400));
            true
        }
    });
    assert_eq!(results, [true, true]);
}

#[test]
fn strangers_and_ranks_of_another_epoch_are_turned_away() {
    let group = TcpGroup { world_size: 2, ..GROUP };

    let (listener, address) = listener();
    thread::scope(|scope| {
        let leader = scope.spawn(|| Tcp::lead(&listener, group).map(|leader| sum(&leader, part(0, 0)).is_ok()));
        let mut silent = TcpStream::connect(address).unwrap();
        let mut http_client = TcpStream::connect(address).unwrap();
        http_client.write_all(b"GET / HTTP/1.1\r\nHost: localhost\r\n\r\n").unwrap();

        let earlier_epoch = TcpGroup {
            id: 6,
            connect_timeout: Duration::from_millis(50),
            read_timeout: Duration::from_millis(50),
            ..group
        };
        assert!(matches!(Tcp::follow(address, 1, earlier_epoch), Err(Error::Connection(_))));

        let follower = Tcp::follow(address, 1, group).unwrap();
        assert!(sum(&follower, part(1, 0)).is_ok());
        assert!(leader.join().unwrap().unwrap());
        let _ = silent.write_all(b"x");
    });
}

#[test]
fn a_rank_that_never_comes_is_named() {
    let group =
        TcpGroup { connect_timeout: Duration::from_millis(150), read_timeout: Duration::from_millis(150), ..GROUP };
    let (listener, address) = listener();
    thread::scope(|scope| {
        scope.spawn(|| Tcp::follow(address, 2, group).map(drop));
        assert!(matches!(Tcp::lead(&listener, group), Err(Error::RankLeft { rank: 1 })));
    });
}

#[test]
fn malformed_bytes_are_an_error_and_end_the_group() {
    let group = TcpGroup { world_size: 2, ..GROUP };
    let mut huge = MAGIC.to_le_bytes().to_vec();
    huge.extend(2u32.to_le_bytes());
    huge.extend(u64::MAX.to_le_bytes());
    huge.extend(u64::MAX.to_le_bytes());

    let mut deep = MAGIC.to_le_bytes().to_vec();
    deep.extend(1_000_000u32.to_le_bytes());

    for bytes in [b"not a tensor at all, really".to_vec(), huge, deep] {
        let (listener, address) = listener();
        thread::scope(|scope| {
            let leader = scope.spawn(|| sum(&Tcp::lead(&listener, group).unwrap(), part(0, 0)));
            let mut stream = TcpStream::connect(address).unwrap();
            stream.write_all(&hello(1, group)).unwrap();
            stream.write_all(&bytes).unwrap();
            assert!(matches!(leader.join().unwrap(), Err(Error::Connection(_))));
        });
    }
}

/// Workers of other versions may be in the same group, so the format of messages must not change.
#[test]
fn the_wire_format_of_a_sum_is_stable() {
    let group = TcpGroup { world_size: 2, ..GROUP };
    let message = |number: f32| {
        let header = [&MAGIC.to_le_bytes()[..], &2u32.to_le_bytes(), &1u64.to_le_bytes(), &60u64.to_le_bytes()];
        [header.concat(), number.to_le_bytes().repeat(60)].concat()
    };

    let (listener, address) = listener();
    thread::scope(|scope| {
        let leader = scope.spawn(|| sum(&Tcp::lead(&listener, group).unwrap(), vec![1.0; 60]));
        let mut stream = TcpStream::connect(address).unwrap();
        stream.write_all(&[&hello(1, group)[..], &message(2.0)].concat()).unwrap();
        let mut received = vec![0; HELLO_BYTES + message(3.0).len()];
        stream.read_exact(&mut received).unwrap();
        assert_eq!(received[HELLO_BYTES..], message(3.0));
        assert_eq!(leader.join().unwrap().unwrap(), [3.0; 60]);
    });
}
