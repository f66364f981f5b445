//! Runs `assay up` as a server for a test.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Child, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

use crate::support::assay::command;

/// A server that runs until it is dropped.
pub(crate) struct UpServer {
    pub(crate) child: Child,
    /// The address for clients.
    pub(crate) endpoint: String,
    /// The address of the admin port.
    http: String,
    /// The lines of its log after the start.
    pub(crate) log: Receiver<String>,
}

impl UpServer {
    pub(crate) fn start(model: &Path, flags: &[&str]) -> Self {
        Self::from_command(Self::command(model, flags))
    }

    /// Returns the address for clients as a URL.
    pub(crate) fn url(&self) -> String {
        format!("http://{}", self.endpoint)
    }

    /// Returns the command that [`Self::start`] runs.
    pub(crate) fn command(model: &Path, flags: &[&str]) -> std::process::Command {
        let model = model.to_str().unwrap();
        let ports = ["--listen", "127.0.0.1:0", "--http", "127.0.0.1:0", "--log", "info"];
        command(&[&["up", "--model", model], &ports[..], flags].concat())
    }

    /// Starts a server whose flags or settings make it log its addresses.
    pub(crate) fn spawn(arguments: &[&str]) -> Self {
        Self::from_command(command(arguments))
    }

    /// Starts a command whose flags or settings make it log its addresses.
    pub(crate) fn from_command(mut command: std::process::Command) -> Self {
        let mut child = command.stdin(Stdio::null()).stdout(Stdio::null()).spawn().unwrap();
        let log = read_lines(child.stderr.take().unwrap());
        let http = wait_for_address(&log, "http address=");
        let endpoint = wait_for_address(&log, "the gateway serves address=");
        Self { child, endpoint, http, log }
    }

    /// Returns the address of the admin port.
    pub(crate) fn http(&self) -> &str {
        &self.http
    }

    /// Sends a request to the admin port and returns the status and the response.
    pub(crate) fn get(&self, path: &str) -> (u16, String) {
        get(&self.http, path, "assay")
    }

    /// Returns the peak memory in bytes.
    pub(crate) fn peak_memory(&self) -> u64 {
        self.memory("VmHWM:")
    }

    /// Returns the memory that the process has now, in bytes. Mapped files do not count, because the kernel drops their
    /// pages at any time.
    pub(crate) fn resident_memory(&self) -> usize {
        self.memory("RssAnon:") as usize
    }

    /// Returns the processor time that all its threads have used.
    pub(crate) fn processor_time(&self) -> Duration {
        let stat = std::fs::read_to_string(format!("/proc/{}/stat", self.child.id())).unwrap();
        // utime and stime, in hundredths of a second
        let ticks = stat.rsplit_once(") ").unwrap().1.split(' ').skip(11).take(2);
        ticks.map(|ticks| Duration::from_millis(10 * ticks.parse::<u64>().unwrap())).sum()
    }

    /// Returns the number of conversations or questions in its queues.
    pub(crate) fn held_conversations(&self) -> usize {
        let (_, metrics) = self.get("/metrics");
        let lines = metrics.lines().filter(|line| line.starts_with("assay_gateway_held_conversations"));
        lines.map(|line| line.rsplit(' ').next().unwrap().parse::<usize>().unwrap()).sum()
    }

    fn memory(&self, field: &str) -> u64 {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.child.id())).unwrap();
        let size = status.lines().find_map(|line| line.strip_prefix(field)).unwrap();
        size.trim().trim_end_matches(" kB").parse::<u64>().unwrap() * 1024
    }

    pub(crate) fn send_sigterm(&self) {
        let pid = self.child.id().to_string();
        assert!(std::process::Command::new("kill").args(["-TERM", &pid]).status().unwrap().success());
    }

    /// Sends SIGTERM and returns the exit status.
    pub(crate) fn terminate(mut self) -> Option<i32> {
        self.send_sigterm();
        self.child.wait().unwrap().code()
    }
}

impl Drop for UpServer {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Sends a request with this `Host` header and returns the status and the response.
pub(crate) fn get(address: &str, path: &str, host: &str) -> (u16, String) {
    let mut stream = TcpStream::connect(address).unwrap();
    write!(stream, "GET {path} HTTP/1.1\r\nhost: {host}\r\nconnection: close\r\n\r\n").unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    (answer.split(' ').nth(1).unwrap().parse().unwrap(), answer)
}

fn read_lines(stderr: impl std::io::Read + Send + 'static) -> Receiver<String> {
    let (sender, lines) = channel();
    std::thread::spawn(move || {
        for line in BufReader::new(stderr).lines().map_while(Result::ok) {
            // the process must not wait if nobody receives the lines
            let _ = sender.send(line);
        }
    });
    lines
}

/// Waits for a log line with this text and returns the address behind it.
fn wait_for_address(log: &Receiver<String>, text: &str) -> String {
    let mut skipped = Vec::new();
    loop {
        let line = log.recv_timeout(Duration::from_secs(60)).unwrap_or_else(|_| panic!("no {text:?} in {skipped:#?}"));
        if let Some((_, address)) = line.split_once(text) {
            return address.trim_matches('"').to_owned();
        }
        skipped.push(line);
    }
}
