//! Ranks in several processes, connected over TCP. All ranks are connected to rank 0, which computes sums and sends
//! them back.
//!
//! Rank 0 adds pairwise, so sums have the same bits as those of [`crate::threads`]. Waiting blocks on a socket and
//! uses no CPU time. If a peer closes its connection or exceeds the timeout, the collective ends for all ranks: rank 0
//! closes the other connections.

use std::collections::VecDeque;
use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use crate::{Activations, Collective, Error};

/// The parameters of a group of ranks. Ranks with another id or size are rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TcpGroup {
    /// Identifier of the group: the epoch. The same on all its ranks, and different from earlier groups.
    pub id: u64,
    /// The number of ranks.
    pub world_size: usize,
    /// Timeout for connecting all ranks.
    pub forming: Duration,
    /// Timeout for data from a peer.
    pub silence: Duration,
}

/// One rank's end of a collective over TCP.
pub struct Tcp {
    rank: usize,
    session: TcpGroup,
    /// The connection to rank 0, or on rank 0 the connections to ranks 1, 2 and so on.
    peers: Mutex<Vec<TcpStream>>,
    /// Clones of the same connections, for closing them while `peers` is locked.
    closers: Vec<TcpStream>,
}

/// An incoming connection that has not sent its complete hello yet.
struct IncomingPeer {
    stream: TcpStream,
    hello: [u8; HELLO],
    received: usize,
}

/// First bytes of every message. They identify connections that are not from a rank.
const MAGIC: u32 = 0x4153_4159;
/// Limits for a message. A header beyond them is invalid.
const MOST_DIMENSIONS: u32 = 8;
const MOST_NUMBERS: usize = 1 << 33;
/// Number of elements that are converted at a time.
const CHUNK: usize = 1 << 16;
/// Maximum number of incomplete connections. The oldest one is closed if there are more.
const CALLERS: usize = 256;
/// Pause between checks for new connections and data.
const PAUSE: Duration = Duration::from_millis(2);

// === impl Tcp ===

impl Tcp {
    /// Creates rank 0's end. Waits until the other ranks have connected to `listener`. Rejects other connections. A
    /// connection that sends nothing does not delay the others.
    ///
    /// # Errors
    /// [`Error::RankLeft`] naming the lowest rank that has not connected in time. [`Error::Connection`] if the listener
    /// or a connection fails.
    pub fn lead(listener: &TcpListener, session: TcpGroup) -> Result<Self, Error> {
        let end = Instant::now() + session.forming;
        let mut peers: Vec<Option<TcpStream>> = (1..session.world_size).map(|_| None).collect();
        let mut callers = VecDeque::new();
        listener.set_nonblocking(true).map_err(Error::Connection)?;
        while let Some(missing) = peers.iter().position(Option::is_none) {
            match listener.accept() {
                Ok((stream, _)) => callers.extend(IncomingPeer::new(stream)),
                // no new connection, or a failure that unknown clients can cause: a closed connection or a lack of file
                // descriptors
                Err(_) => std::thread::sleep(PAUSE),
            }
            if callers.len() > CALLERS {
                callers.pop_front();
            }
            for _ in 0..callers.len() {
                let Some(caller) = callers.pop_front() else { break };
                match caller.read_hello(session) {
                    HelloState::Incomplete(caller) => callers.push_back(caller),
                    HelloState::Rank(rank, stream) => peers[rank - 1] = Some(stream),
                    HelloState::Rejected => {}
                }
            }
            if Instant::now() > end {
                return Err(Error::RankLeft { rank: missing + 1 });
            }
        }
        Self::new(0, session, peers.into_iter().flatten().collect())
    }

    /// Creates the end of a rank > 0. Connects to rank 0's listener at `leader`.
    ///
    /// # Errors
    /// [`Error::Connection`] if rank 0 cannot be reached in time or rejects the rank.
    pub fn follow(leader: SocketAddr, rank: usize, session: TcpGroup) -> Result<Self, Error> {
        let end = Instant::now() + session.forming;
        let connect = || -> io::Result<TcpStream> {
            let mut stream = TcpStream::connect_timeout(&leader, session.forming)?;
            prepare(&stream, session)?;
            stream.write_all(&hello(rank, session))?;
            let mut answer = [0; HELLO];
            stream.read_exact(&mut answer)?;
            match answer == hello(0, session) {
                true => Ok(stream),
                false => Err(io::Error::new(io::ErrorKind::InvalidData, "rank 0 is of another group")),
            }
        };
        loop {
            match connect() {
                Ok(stream) => return Self::new(rank, session, vec![stream]),
                Err(error) if Instant::now() > end => return Err(Error::Connection(error)),
                // rank 0 may not be listening yet
                Err(_) => std::thread::sleep(Duration::from_millis(20)),
            }
        }
    }

    fn new(rank: usize, session: TcpGroup, peers: Vec<TcpStream>) -> Result<Self, Error> {
        let patient = |peer: &TcpStream| peer.set_read_timeout(Some(session.silence));
        peers.iter().try_for_each(patient).map_err(Error::Connection)?;
        let closers = peers.iter().map(TcpStream::try_clone).collect::<io::Result<_>>().map_err(Error::Connection)?;
        Ok(Self { rank, session, peers: Mutex::new(peers), closers })
    }

    fn peers(&self) -> MutexGuard<'_, Vec<TcpStream>> {
        self.peers.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Ends the collective for all ranks if `result` is an error.
    fn or_abort<T>(&self, result: Result<T, Error>) -> Result<T, Error> {
        if result.is_err() {
            self.abort();
        }
        result
    }

    fn add_up(&self, sum: &mut Activations) -> Result<(), Error> {
        let mut peers = self.peers();
        let dimensions = [sum.rows(), sum.columns()];
        if self.rank > 0 {
            let leader = peers.first_mut().ok_or(Error::RankLeft { rank: 0 })?;
            write(leader, 0, &message(&dimensions, sum.values()))?;
            sum.copy(&receive(leader, 0)?.activations()?);
            return Ok(());
        }
        let mut ranks = vec![std::mem::take(sum)];
        for (peer, stream) in (1..).zip(peers.iter_mut()) {
            ranks.push(receive(stream, peer)?.activations()?);
        }
        sum.set_sum(&ranks.iter().collect::<Vec<_>>())?;
        send_to_all(&mut peers, &message(&dimensions, sum.values()))
    }

    /// Distributes the numbers of `root`. The other ranks send an empty message, which is simple and cheap enough
    /// because broadcasts are rare and small.
    fn share(&self, own: Option<Vec<f32>>, root: usize) -> Result<Vec<f32>, Error> {
        let mut peers = self.peers();
        if self.rank > 0 {
            let (leader, own) = (peers.first_mut().ok_or(Error::RankLeft { rank: 0 })?, own.unwrap_or_default());
            write(leader, 0, &message(&[own.len()], &own))?;
            return Ok(receive(leader, 0)?.numbers);
        }
        let mut shared = own;
        for (peer, stream) in (1..).zip(peers.iter_mut()) {
            let theirs = receive(stream, peer)?.numbers;
            if peer == root {
                shared = Some(theirs);
            }
        }
        let shared = shared.ok_or(Error::NothingToBroadcast { root, world_size: self.session.world_size })?;
        send_to_all(&mut peers, &message(&[shared.len()], &shared))?;
        Ok(shared)
    }
}

impl Collective for Tcp {
    fn rank(&self) -> usize {
        self.rank
    }

    fn world_size(&self) -> usize {
        self.session.world_size
    }

    fn all_reduce(&self, activations: &mut Activations) -> Result<(), Error> {
        self.or_abort(self.add_up(activations))
    }

    fn broadcast(&self, numbers: Option<Vec<f32>>, root: usize) -> Result<Vec<f32>, Error> {
        let world_size = self.session.world_size;
        let own = numbers.filter(|_| root == self.rank);
        let is_nothing = root >= world_size || (root == self.rank && own.is_none());
        let nothing = Error::NothingToBroadcast { root, world_size };
        self.or_abort(if is_nothing { Err(nothing) } else { self.share(own, root) })
    }

    fn abort(&self) {
        for stream in &self.closers {
            // it may already be closed
            let _ = stream.shutdown(Shutdown::Both);
        }
    }

    #[cfg(feature = "cuda")]
    fn left(&self) -> Option<usize> {
        // if the connections are in use, their user will detect the failure
        let peers = self.peers.try_lock().ok()?;
        let first = usize::from(self.rank == 0);
        peers.iter().position(is_closed).map(|peer| first + peer)
    }
}

/// Returns true if the peer has closed the connection. Nobody else may use the connection during the call.
#[cfg(feature = "cuda")]
fn is_closed(stream: &TcpStream) -> bool {
    let look = || {
        stream.set_nonblocking(true)?;
        let looked = stream.peek(&mut [0]);
        stream.set_nonblocking(false)?;
        looked
    };
    match look() {
        // unread data, which a later operation reads
        Ok(1..) => false,
        Ok(0) => true,
        Err(error) => error.kind() != io::ErrorKind::WouldBlock,
    }
}

impl Drop for Tcp {
    fn drop(&mut self) {
        self.abort();
    }
}

/// Converts an I/O error of the connection to a rank.
fn rank_error(rank: usize, error: io::Error) -> Error {
    match error.kind() {
        io::ErrorKind::InvalidData => Error::Connection(error),
        // closed, reset or timed out
        _ => Error::RankLeft { rank },
    }
}

/// Size of a hello in bytes: magic, rank, world size, session id.
const HELLO: usize = 24;

fn hello(rank: usize, session: TcpGroup) -> [u8; HELLO] {
    let mut bytes = [0; HELLO];
    bytes[..4].copy_from_slice(&MAGIC.to_le_bytes());
    bytes[4..12].copy_from_slice(&(rank as u64).to_le_bytes());
    bytes[12..16].copy_from_slice(&(session.world_size as u32).to_le_bytes());
    bytes[16..].copy_from_slice(&session.id.to_le_bytes());
    bytes
}

fn prepare(stream: &TcpStream, session: TcpGroup) -> io::Result<()> {
    stream.set_nonblocking(false)?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(session.forming))?;
    stream.set_write_timeout(Some(session.silence))
}

/// The state of an incoming connection.
enum HelloState {
    /// The hello is incomplete.
    Incomplete(IncomingPeer),
    /// A rank of the group, which has received an answer.
    Rank(usize, TcpStream),
    /// The hello is invalid, or the connection is closed.
    Rejected,
}

impl IncomingPeer {
    /// Returns None if the connection is already closed.
    fn new(stream: TcpStream) -> Option<Self> {
        stream.set_nonblocking(true).ok()?;
        Some(Self { stream, hello: [0; HELLO], received: 0 })
    }

    /// Reads available data without waiting. Answers a complete hello.
    fn read_hello(mut self, session: TcpGroup) -> HelloState {
        while self.received < HELLO {
            match self.stream.read(&mut self.hello[self.received..]) {
                Ok(0) => return HelloState::Rejected,
                Ok(bytes) => self.received += bytes,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return HelloState::Incomplete(self),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(_) => return HelloState::Rejected,
            }
        }
        // others get no answer, because it would contain the id of the session
        let rank = (1..session.world_size).find(|&rank| self.hello == hello(rank, session));
        let Some(rank) = rank else { return HelloState::Rejected };
        match prepare(&self.stream, session).and_then(|()| self.stream.write_all(&hello(0, session))) {
            Ok(()) => HelloState::Rank(rank, self.stream),
            Err(_) => HelloState::Rejected,
        }
    }
}

/// Numbers and the dimensions of their array.
struct ArrayMessage {
    dimensions: Vec<usize>,
    numbers: Vec<f32>,
}

impl ArrayMessage {
    fn activations(self) -> Result<Activations, Error> {
        match self.dimensions[..] {
            [_, columns] => Ok(Activations::new(self.numbers, columns)),
            _ => Err(Error::Connection(malformed("no rows and columns"))),
        }
    }
}

fn malformed(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("malformed numbers: {what}"))
}

/// Encodes a message: magic, number of dimensions, dimensions, numbers in order. All values are little-endian.
fn message(dimensions: &[usize], numbers: &[f32]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(8 + 8 * dimensions.len() + 4 * numbers.len());
    bytes.extend_from_slice(&MAGIC.to_le_bytes());
    bytes.extend_from_slice(&(dimensions.len() as u32).to_le_bytes());
    bytes.extend(dimensions.iter().flat_map(|&dimension| (dimension as u64).to_le_bytes()));
    bytes.extend(numbers.iter().flat_map(|number| number.to_le_bytes()));
    bytes
}

/// Sends a message from rank 0 to all other ranks.
fn send_to_all(peers: &mut [TcpStream], message: &[u8]) -> Result<(), Error> {
    (1..).zip(peers).try_for_each(|(rank, stream)| write(stream, rank, message))
}

fn write(stream: &mut TcpStream, rank: usize, message: &[u8]) -> Result<(), Error> {
    stream.write_all(message).map_err(|error| rank_error(rank, error))
}

fn receive(stream: &mut TcpStream, rank: usize) -> Result<ArrayMessage, Error> {
    read(stream).map_err(|error| rank_error(rank, error))
}

fn read(stream: &mut TcpStream) -> io::Result<ArrayMessage> {
    let mut word = [0; 4];
    stream.read_exact(&mut word)?;
    if u32::from_le_bytes(word) != MAGIC {
        return Err(malformed("no magic number"));
    }
    stream.read_exact(&mut word)?;
    let count = u32::from_le_bytes(word);
    if count > MOST_DIMENSIONS {
        return Err(malformed("too many dimensions"));
    }
    let mut dimensions = Vec::new();
    for _ in 0..count {
        let mut dimension = [0; 8];
        stream.read_exact(&mut dimension)?;
        dimensions.push(u64::from_le_bytes(dimension) as usize);
    }
    let count = dimensions.iter().try_fold(1usize, |count, &dimension| count.checked_mul(dimension));
    let count = count.filter(|&count| count <= MOST_NUMBERS);
    let mut left = count.ok_or_else(|| malformed("too many numbers"))?;
    // allocated as data arrives, because the header may be wrong
    let mut numbers = Vec::new();
    let mut bytes = vec![0; 4 * CHUNK.min(left)];
    while left > 0 {
        let chunk = CHUNK.min(left);
        let bytes = &mut bytes[..4 * chunk];
        stream.read_exact(bytes)?;
        numbers.extend(bytes.as_chunks::<4>().0.iter().map(|bytes| f32::from_le_bytes(*bytes)));
        left -= chunk;
    }
    Ok(ArrayMessage { dimensions, numbers })
}

#[cfg(test)]
pub(crate) mod tests;
