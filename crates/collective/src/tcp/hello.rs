//! The handshake of a rank with rank 0: each sends a hello that names its rank and its group.

use std::io::{self, Read, Write};
use std::net::TcpStream;

use super::TcpGroup;
use super::message::MAGIC;

/// An incoming connection that has not sent its complete hello yet.
pub(super) struct IncomingPeer {
    stream: TcpStream,
    hello: [u8; HELLO_BYTES],
    received: usize,
}

/// The state of an incoming connection.
pub(super) enum HelloState {
    /// The hello is incomplete.
    Incomplete(IncomingPeer),
    /// A rank of the group, which has received an answer.
    Rank(usize, TcpStream),
    /// The hello is invalid, or the connection is closed.
    Rejected,
}

/// Size of a hello in bytes: magic, rank, world size, id of the group.
pub(super) const HELLO_BYTES: usize = 24;

pub(super) fn hello(rank: usize, group: TcpGroup) -> [u8; HELLO_BYTES] {
    let mut bytes = [0; HELLO_BYTES];
    bytes[..4].copy_from_slice(&MAGIC.to_le_bytes());
    bytes[4..12].copy_from_slice(&(rank as u64).to_le_bytes());
    bytes[12..16].copy_from_slice(&(group.world_size as u32).to_le_bytes());
    bytes[16..].copy_from_slice(&group.id.to_le_bytes());
    bytes
}

pub(super) fn configure_stream(stream: &TcpStream, group: TcpGroup) -> io::Result<()> {
    stream.set_nonblocking(false)?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(group.connect_timeout))?;
    stream.set_write_timeout(Some(group.read_timeout))
}

// === impl IncomingPeer ===

impl IncomingPeer {
    /// Returns None if the connection is already closed.
    pub(super) fn new(stream: TcpStream) -> Option<Self> {
        stream.set_nonblocking(true).ok()?;
        Some(Self { stream, hello: [0; HELLO_BYTES], received: 0 })
    }

    /// Reads available data without waiting. Answers a complete hello.
    pub(super) fn read_hello(mut self, group: TcpGroup) -> HelloState {
        while self.received < HELLO_BYTES {
            match self.stream.read(&mut self.hello[self.received..]) {
                Ok(0) => return HelloState::Rejected,
                Ok(bytes) => self.received += bytes,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return HelloState::Incomplete(self),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(_) => return HelloState::Rejected,
            }
        }

        // others get no answer, because it would contain the id of the group
        let rank = (1..group.world_size).find(|&rank| self.hello == hello(rank, group));
        let Some(rank) = rank else { return HelloState::Rejected };
        match configure_stream(&self.stream, group).and_then(|()| self.stream.write_all(&hello(0, group))) {
            Ok(()) => HelloState::Rank(rank, self.stream),
            Err(_) => HelloState::Rejected,
        }
    }
}
