//! Tests the start and the end of `assay up`, for a program that runs it and for a person at a terminal.

use std::io::{BufRead as _, BufReader};
use std::net::TcpListener;
use std::process::{Command, Stdio};

use tests::golden;

use crate::support::assay::{assay, binary};
use crate::support::child_server::ChildServer;

#[test]
fn several_servers_report_their_urls_and_end_with_their_input() {
    let model = golden("qwen3");
    let model = model.to_str().unwrap();
    let mut servers = [
        ChildServer::start(&["up", "--model", model, "--listen", "127.0.0.1:0"]),
        ChildServer::start(&["up", model, "--listen", "127.0.0.1:0"]),
        ChildServer::start(&["serve", model, "--port", "0", "--name", "small"]),
    ];
    let urls = servers.each_ref().map(ChildServer::url);

    for ((server, url), name) in servers.iter_mut().zip(urls).zip(["qwen3", "qwen3", "small"]) {
        let scored = assay(&["score", "--endpoint", &url, "--model", name], br#"{"text": "a"}"#);
        assert_eq!(scored.status, Some(0), "{}", scored.stderr);
        assert_eq!(server.close_stdin_and_wait(), Some(0));
        assert!(!server.ready_file.exists());
    }
}

#[test]
fn a_closed_input_ends_a_download() {
    let silent_hub = TcpListener::bind("127.0.0.1:0").unwrap();
    let hub_url = format!("http://{}", silent_hub.local_addr().unwrap());
    let cache = tempfile::tempdir().unwrap();
    let cache = cache.path().to_str().unwrap();
    let hub_flags = ["--hub-endpoint", &hub_url, "--cache-dir", cache, "--hub-etag-timeout", "600"];
    let mut server = ChildServer::start(&[&["up", "owner/name", "--port", "0"], &hub_flags[..]].concat());

    let _request = silent_hub.accept().unwrap();
    assert_eq!(server.close_stdin_and_wait(), Some(0));
}

#[test]
fn wrong_calls_are_refused_before_the_model_is_opened() {
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path().to_str().unwrap();
    let in_missing_folder = format!("{folder}/missing/url");

    for (flags, message) in [
        (["--ready-file", folder], "is not a regular file"),
        (["--ready-file", &in_missing_folder], "cannot write --ready-file"),
        (["--model", "other"], "also names the model"),
    ] {
        let call = assay(&[&["up", "./none", "--port", "0"], &flags[..]].concat(), b"");
        assert!(call.status == Some(2) && call.stderr.contains(message), "{}", call.stderr);
    }
}

#[test]
fn a_terminal_shows_the_model_a_url_and_a_command_that_works() {
    let mut terminal = Command::new("python3");
    terminal.args(["-c", "import pty, sys; pty.spawn(sys.argv[1:])"]).arg(binary()).arg("up").arg(golden("qwen3"));
    terminal.args(["--port", "0", "--exit-with-stdin"]).env_remove("ASSAY_LOG").env("TERM", "dumb");
    let mut terminal = terminal.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();

    let output = BufReader::new(terminal.stdout.as_mut().unwrap());
    let lines: Vec<_> = output.lines().take(5).map(|line| line.unwrap().trim().to_owned()).collect();
    let example = format!("{} {}", lines[3].trim_start_matches("Try"), lines[4]);
    let example = example.replace("assay score", &format!("{} score", binary().display()));
    let tried = Command::new("sh").args(["-c", &example]).output().unwrap();
    // this closes the terminal, and so the server's input
    terminal.kill().unwrap();
    terminal.wait().unwrap();

    assert_eq!(lines[0], "Serving qwen3. Ctrl-C stops it.");
    assert!(lines[2].starts_with("Open  http://127.0.0.1:"), "{lines:?}");
    assert!(String::from_utf8_lossy(&tried.stdout).contains(r#""status":["ok","ok"]"#), "{tried:?}");
}
