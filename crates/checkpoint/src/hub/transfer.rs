//! Fetches the content of one file over several connections.
//!
//! Each connection fetches a range. The bytes are hashed and written in order, so the size of a partial file tells
//! where to resume. Later ranges wait in memory: at most [`MAX_BUFFERED_BYTES`] for each connection.

use std::collections::VecDeque;
use std::io::{self, Read};
use std::ops::Range;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread;

use ureq::Body;
use ureq::http::{Response, StatusCode};

use super::client::{HubClient, MAX_CONNECTIONS};
use super::failure::{FetchFailure, header};
use super::partial::PartialBlob;
use super::remote_file::RemoteFile;

/// The transfer of one file.
pub(super) struct Transfer<'a> {
    pub(super) client: &'a HubClient<'a>,
    pub(super) file: &'a RemoteFile,
    /// Number of files that divide the connections among themselves.
    pub(super) unfinished_files: &'a AtomicUsize,
}

type ChunkSender = SyncSender<Result<Vec<u8>, FetchFailure>>;

const CHUNK_BYTES: u64 = 128 << 10;
const MAX_BUFFERED_BYTES: u64 = 32 << 20;
/// The smallest range that is worth a request.
const MIN_RANGE_BYTES: u64 = 4 << 20;
/// The largest range of a file's only connection. It waits for no other range, so it may exceed the buffer.
const MAX_RANGE_BYTES: u64 = 256 << 20;

impl Transfer<'_> {
    /// Appends the missing rest of the file.
    pub(super) fn resume(&self, partial: &mut PartialBlob<'_>) -> Result<(), FetchFailure> {
        let mut range = self.range_from(partial.hasher.size());
        if range.is_empty() {
            return Ok(());
        }

        // A server that ignores ranges sends the whole file.
        let response = self.file.request_range(self.client, &range)?;
        if response.status() != StatusCode::PARTIAL_CONTENT {
            range.end = self.file.size;
        }
        let mut first_response = Some(response);

        thread::scope(|scope| {
            let mut receivers = VecDeque::new();
            loop {
                while !range.is_empty() && receivers.len() < self.connections() {
                    let (sender, receiver) = sync_channel((MAX_BUFFERED_BYTES / CHUNK_BYTES) as usize);
                    let response = first_response.take();
                    let own_range = range.clone();
                    let fetch = move || {
                        if let Err(failure) = self.fetch(own_range, response, &sender) {
                            // The receiver is gone if an earlier range has failed.
                            let _ = sender.send(Err(failure));
                        }
                    };
                    thread::Builder::new().spawn_scoped(scope, fetch).map_err(network_failure)?;
                    receivers.push_back(receiver);
                    range = self.range_from(range.end);
                }

                let Some(receiver) = receivers.pop_front() else { return Ok(()) };
                for chunk in receiver {
                    partial.append(&chunk?)?;
                }
            }
        })
    }

    /// Returns this file's share of the connections.
    fn connections(&self) -> usize {
        MAX_CONNECTIONS / self.unfinished_files.load(Ordering::Relaxed).clamp(1, MAX_CONNECTIONS)
    }

    fn range_from(&self, start: u64) -> Range<u64> {
        let max_length = if self.connections() == 1 { MAX_RANGE_BYTES } else { MAX_BUFFERED_BYTES };
        // Even a single connection takes parts, so that those of finished files can join it.
        let length = self.file.size.div_ceil(MAX_CONNECTIONS as u64).clamp(MIN_RANGE_BYTES, max_length);
        start..self.file.size.min(start + length)
    }

    /// Passes on the bytes of a range. Requests it unless there is a response already.
    fn fetch(
        &self,
        range: Range<u64>,
        response: Option<Response<Body>>,
        sender: &ChunkSender,
    ) -> Result<(), FetchFailure> {
        let response = match response {
            Some(response) => response,
            None => self.file.request_range(self.client, &range)?,
        };
        let mut body = body_from(response, range.start)?;

        let mut offset = range.start;
        while offset < range.end {
            let length = CHUNK_BYTES.min(range.end - offset);
            let mut chunk = Vec::with_capacity(length as usize);
            let read = body.by_ref().take(length).read_to_end(&mut chunk);

            // The bytes before a failure count too.
            offset += chunk.len() as u64;
            if sender.send(Ok(chunk)).is_err() {
                return Ok(());
            }
            if read.map_err(network_failure)? == 0 {
                return Err(FetchFailure::Network(format!("ended after {offset} of {} bytes", self.file.size)));
            }
        }

        // The connection is used again only after a read has met the end of the body.
        let _ = body.read(&mut [0]);
        Ok(())
    }
}

/// Returns the body of a response from this offset in the file on.
fn body_from(response: Response<Body>, offset: u64) -> Result<impl Read, FetchFailure> {
    let skipped_bytes = match header(&response, "content-range") {
        Some(range) if range.starts_with(&format!("bytes {offset}-")) => 0,
        None if response.status() != StatusCode::PARTIAL_CONTENT => offset,
        _ => return Err(FetchFailure::Protocol(format!("the response does not begin at the requested byte {offset}"))),
    };

    let mut body = response.into_body().into_reader();
    io::copy(&mut body.by_ref().take(skipped_bytes), &mut io::sink()).map_err(network_failure)?;
    Ok(body)
}

fn network_failure(error: io::Error) -> FetchFailure {
    FetchFailure::Network(error.to_string())
}
