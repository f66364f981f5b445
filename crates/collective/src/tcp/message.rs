//! Sends and receives the messages between ranks: arrays of f32 with their dimensions.

use std::io::{self, Read, Write};
use std::net::TcpStream;

use crate::{Activations, Error};

// Numbers go to the socket as they are in memory.
const _: () = assert!(cfg!(target_endian = "little"));

/// First bytes of every message. They identify connections that are not from a rank.
pub(super) const MAGIC: u32 = 0x4153_4159;
/// Limits for a message. A header beyond them is invalid.
const MAX_DIMENSIONS: u32 = 8;
const MAX_NUMBERS: usize = 1 << 33;
/// Number of elements that are read at a time. They stay in the cache until they are used.
pub(super) const READ_CHUNK_ELEMENTS: usize = 1 << 15;

fn malformed(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("malformed numbers: {what}"))
}

/// Sends a message: magic, number of dimensions, dimensions, numbers in order. All values are little-endian.
pub(super) fn send(stream: &mut TcpStream, rank: usize, dimensions: &[usize], numbers: &[f32]) -> Result<(), Error> {
    let mut header = [MAGIC.to_le_bytes(), (dimensions.len() as u32).to_le_bytes()].concat();
    header.extend(dimensions.iter().flat_map(|&dimension| (dimension as u64).to_le_bytes()));

    for bytes in [&header[..], bytemuck::cast_slice(numbers)] {
        stream.write_all(bytes).map_err(|error| rank_error(rank, error))?;
    }
    Ok(())
}

/// Sends a message from rank 0 to all other ranks.
pub(super) fn send_to_all(peers: &mut [TcpStream], dimensions: &[usize], numbers: &[f32]) -> Result<(), Error> {
    (1..).zip(peers).try_for_each(|(rank, stream)| send(stream, rank, dimensions, numbers))
}

/// Receives a message of any shape.
pub(super) fn receive(stream: &mut TcpStream, rank: usize) -> Result<Vec<f32>, Error> {
    let count: usize = read_header(stream).map_err(|error| rank_error(rank, error))?.iter().product();

    // allocated as data arrives, because the header may be wrong
    let mut numbers = Vec::new();
    for start in (0..count).step_by(READ_CHUNK_ELEMENTS) {
        numbers.resize(count.min(start + READ_CHUNK_ELEMENTS), 0.0);
        receive_numbers(stream, rank, &mut numbers[start..])?;
    }
    Ok(numbers)
}

/// Receives the header of a message, which must have the shape of `own`.
pub(super) fn receive_shape(stream: &mut TcpStream, rank: usize, own: &Activations) -> Result<(), Error> {
    let own = (own.rows(), own.columns());
    match read_header(stream).map_err(|error| rank_error(rank, error))?[..] {
        [rows, columns] if (rows, columns) == own => Ok(()),
        [rows, columns] => Err(Error::Shape { own, others: (rows, columns) }),
        _ => Err(Error::Connection(malformed("no rows and columns"))),
    }
}

/// Receives the next numbers of a message whose header has been read.
pub(super) fn receive_numbers(stream: &mut TcpStream, rank: usize, numbers: &mut [f32]) -> Result<(), Error> {
    stream.read_exact(bytemuck::cast_slice_mut(numbers)).map_err(|error| rank_error(rank, error))
}

/// Returns the dimensions of the next message.
fn read_header(stream: &mut TcpStream) -> io::Result<Vec<usize>> {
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
    if count.is_none_or(|count| count > MAX_NUMBERS) {
        return Err(malformed("too many numbers"));
    }
    Ok(dimensions)
}

/// Converts an I/O error of the connection to a rank.
fn rank_error(rank: usize, error: io::Error) -> Error {
    match error.kind() {
        io::ErrorKind::InvalidData => Error::Connection(error),
        // closed, reset or timed out
        _ => Error::RankLeft { rank },
    }
}
