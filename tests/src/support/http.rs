//! Sends HTTP requests as trainers do.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use serde_json::Value;

/// The ends of the paths that take a body and return no score.
const PATHS_WITHOUT_SCORES: [&str; 3] = ["/tokenize", "/seed_session", "/aggregate_metrics"];

/// Returns the paths at which the gateway's dialects score, each with the prefix of its dialect.
pub(crate) fn dialect_paths(model: &str) -> Vec<String> {
    let endpoints = gateway::endpoints();
    let mut paths = Vec::new();
    for line in &endpoints {
        if let ["POST", path, dialect] = line.split(' ').collect::<Vec<_>>()[..]
            && path.starts_with(&format!("/{dialect}/"))
            && endpoints.contains(&format!("POST /assay/v1/explain{path}"))
            && !PATHS_WITHOUT_SCORES.iter().any(|end| path.ends_with(end))
        {
            let path = path.replace("{model}/{name}", "{model}").replace("{version}", "1");
            paths.push(path.replace("{model}", model));
        }
    }
    paths.dedup();
    paths
}

/// Sends a request like aiohttp's over a new connection.
pub(crate) fn post(address: &str, path: &str, body: &Value) -> (u16, Value) {
    let (head, body) = post_with_head(address, path, body);
    (head.split(' ').nth(1).unwrap().parse().unwrap(), body)
}

/// Does the same, and returns the status line and the headers beside the body.
pub(crate) fn post_with_head(address: &str, path: &str, body: &Value) -> (String, Value) {
    let mut stream = TcpStream::connect(address).unwrap();
    let body = body.to_string();
    write!(
        stream,
        "POST {path} HTTP/1.1\r\nHost: {address}\r\nContent-Type: application/json\r\nAccept: */*\r\n\
         Accept-Encoding: gzip, deflate\r\nUser-Agent: Python/3.12 aiohttp/3.13.2\r\nConnection: close\r\n\
         Content-Length: {}\r\n\r\n{body}",
        body.len()
    )
    .unwrap();

    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    let (head, body) = answer.split_once("\r\n\r\n").unwrap();
    (head.to_owned(), serde_json::from_str(body).unwrap())
}

/// Returns the value of a header.
pub(crate) fn header<'h>(head: &'h str, name: &str) -> Option<&'h str> {
    head.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(": "))
}
