//! Sends and receives the messages between ranks: arrays of f32 with their dimensions.

use std::io::{self, Read, Write};
use std::net::TcpStream;

use crate::{Activations, Error};

/// Numbers and the dimensions of their array.
pub(super) struct ArrayMessage {
    dimensions: Vec<usize>,
    pub(super) numbers: Vec<f32>,
}

/// First bytes of every message. They identify connections that are not from a rank.
pub(super) const MAGIC: u32 = 0x4153_4159;
/// Limits for a message. A header beyond them is invalid.
const MAX_DIMENSIONS: u32 = 8;
const MAX_NUMBERS: usize = 1 << 33;
/// Number of elements that are converted at a time.
const READ_CHUNK_ELEMENTS: usize = 1 << 16;

// === impl ArrayMessage ===

impl ArrayMessage {
    pub(super) fn activations(self) -> Result<Activations, Error> {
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
pub(super) fn encode(dimensions: &[usize], numbers: &[f32]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(8 + 8 * dimensions.len() + 4 * numbers.len());
    bytes.extend_from_slice(&MAGIC.to_le_bytes());
    bytes.extend_from_slice(&(dimensions.len() as u32).to_le_bytes());
    bytes.extend(dimensions.iter().flat_map(|&dimension| (dimension as u64).to_le_bytes()));
    bytes.extend(numbers.iter().flat_map(|number| number.to_le_bytes()));
    bytes
}

/// Sends a message from rank 0 to all other ranks.
pub(super) fn send_to_all(peers: &mut [TcpStream], message: &[u8]) -> Result<(), Error> {
    (1..).zip(peers).try_for_each(|(rank, stream)| write(stream, rank, message))
}

pub(super) fn write(stream: &mut TcpStream, rank: usize, message: &[u8]) -> Result<(), Error> {
    stream.write_all(message).map_err(|error| rank_error(rank, error))
}

pub(super) fn receive(stream: &mut TcpStream, rank: usize) -> Result<ArrayMessage, Error> {
    decode(stream).map_err(|error| rank_error(rank, error))
}

fn decode(stream: &mut TcpStream) -> io::Result<ArrayMessage> {
    let mut word = [0; 4];
    stream.read_exact(&mut word)?;
    if u32::from_le_bytes(word) != MAGIC {
        return Err(malformed("no magic number"));
    }

    stream.read_exact(&mut word)?;
    let count = u32::from_le_bytes(word);
    if count > MAX_DIMENSIONS {
        return Err(malformed("too many dimensions"));
    }

    let mut dimensions = Vec::new();
    for _ in 0..count {
        let mut dimension = [0; 8];
        stream.read_exact(&mut dimension)?;
        dimensions.push(u64::from_le_bytes(dimension) as usize);
    }

    let count = dimensions.iter().try_fold(1usize, |count, &dimension| count.checked_mul(dimension));
    let count = count.filter(|&count| count <= MAX_NUMBERS);
    let mut remaining = count.ok_or_else(|| malformed("too many numbers"))?;

    // allocated as data arrives, because the header may be wrong
    let mut numbers = Vec::new();
    let mut bytes = vec![0; 4 * READ_CHUNK_ELEMENTS.min(remaining)];
    while remaining > 0 {
        let chunk = READ_CHUNK_ELEMENTS.min(remaining);
        let bytes = &mut bytes[..4 * chunk];
        stream.read_exact(bytes)?;
        numbers.extend(bytes.as_chunks::<4>().0.iter().map(|bytes| f32::from_le_bytes(*bytes)));
        remaining -= chunk;
    }
    Ok(ArrayMessage { dimensions, numbers })
}

/// Converts an I/O error of the connection to a rank.
fn rank_error(rank: usize, error: io::Error) -> Error {
    match error.kind() {
        io::ErrorKind::InvalidData => Error::Connection(error),
        // closed, reset or timed out
        _ => Error::RankLeft { rank },
    }
}
