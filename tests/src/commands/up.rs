//! Tests `assay up` as users start it: the same output as without a server, mutual TLS, health checks, a model without
//! finite scores, a log that is not read, and a graceful shutdown.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use proto::v1;
use proto::v1::reward_service_client::RewardServiceClient;
use serde_json::{Value, json};
use tests::golden;
use tokio::time::timeout;

use crate::support::assay::{assay, command, golden_rows, jsonl, messages, score, token_ids, wait_until};
use crate::support::authority::{CertificateAuthority, Identity};
use crate::support::broken_model;
use crate::support::golden::checkpoints_by_depth;
use crate::support::invalid_rows::INVALID;
use crate::support::up::{UpServer, get};

/// Timeout for responses, and for the server to end.
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// Returns valid lines of all kinds, and invalid ones.
fn mixed_input(name: &str) -> String {
    let rows = golden_rows(name);
    let messages = rows.iter().enumerate().map(|(id, row)| json!({ "id": id, "messages": row["messages"] }));
    let token_ids = rows.iter().map(|row| json!({ "input_ids": token_ids(row) }));
    let responses = ["Yes.", "No, and this is why: 2 + 2 = 4.", "", "<start_of_turn>"];
    let others = [
        json!({ "id": "group", "prompt": "Is it so?", "responses": responses }),
        json!({ "text": "a text that is rendered already" }),
        json!({ "input_ids": [5, 99_999_999] }),
        json!({ "messages": [{ "role": "user", "content": "and nobody answers" }] }),
        json!({ "text": "" }),
    ];

    // templates may use additional fields of a message; each model's template treats them differently
    let call =
        json!({ "id": "1", "type": "function", "function": { "name": "add", "arguments": { "a": 2, "b": 1.50 } } });
    let with_extra_fields = [
        json!({ "messages": [{ "role": "user", "name": "Jane", "content": "hi" }, { "role": "assistant", "content": "ho" }] }),
        json!({ "messages": [
            { "role": "user", "content": "2 + 1.5?" },
            { "tool_calls": [call], "role": "assistant" },
            { "role": "tool", "tool_call_id": "1", "content": "3.5" },
            { "role": "assistant", "content": "3.5", "reasoning_content": "the tool says so" },
        ] }),
        json!({ "messages": [{ "role": "user", "content": "hi" }, { "role": "assistant", "tool_calls": [call] }] }),
        json!({ "messages": [{ "role": "user", "content": "hi" }, { "role": "assistant", "content": "", "tool_calls": [call] }] }),
    ];

    let broken = INVALID.iter().map(|(line, _)| format!("{line}\n")).collect::<String>();
    jsonl(messages.chain(token_ids).chain(others).chain(with_extra_fields)) + &broken
}

#[test]
fn the_output_is_the_same_with_a_server_and_without() {
    for &name in checkpoints_by_depth() {
        let input = mixed_input(name);
        let local = score(&golden(name), &["--tensor-parallel", "2", "--max-batch-tokens", "2048"], &input);
        let flags = ["--tensor-parallel", "2", "--replicas", "2", "--threads", "2", "--max-batch-tokens", "2048"];
        let up = UpServer::start(&golden(name), &flags);
        assert_eq!(up.get("/readyz").0, 200);

        for _ in 0..2 {
            let remote = assay(&["score", "--endpoint", &up.endpoint], input.as_bytes());
            assert_eq!(remote.status, Some(1), "{}", remote.stderr);
            // identical but for the name of the input
            let local = local.call.stdout.replace(&local.input, "-");
            for (local, remote) in local.lines().zip(remote.stdout.lines()) {
                assert_eq!(remote, local, "{name}");
            }
            assert_eq!(remote.stdout, local);
        }

        assert_eq!(up.terminate(), Some(0));
    }
}

/// The machine of a client may be so busy that the client runs only every few seconds.
#[test]
fn a_client_that_does_nothing_for_seconds_keeps_its_stream() {
    let up = UpServer::start(&golden("qwen3"), &[]);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let (requests, stream) = tokio::sync::mpsc::channel(1);
    let mut answers = runtime.block_on(async {
        let mut client = RewardServiceClient::connect(format!("http://{}", up.endpoint)).await.unwrap();
        client.score_stream(tokio_stream::wrappers::ReceiverStream::new(stream)).await.unwrap().into_inner()
    });

    // nothing responds to pings meanwhile
    std::thread::sleep(Duration::from_secs(5));

    let item = Some(v1::Item::from(v1::item::Input::Text("a text".to_owned())));
    let answer = runtime.block_on(async {
        requests.send(v1::ScoreStreamRequest { id: 1, item, options: None }).await.unwrap();
        timeout(WAIT_TIMEOUT, answers.message()).await.unwrap().unwrap().unwrap()
    });
    assert_eq!(answer.item.unwrap().results[0].status(), v1::Status::Ok);
}

#[test]
fn a_server_reports_status_health_and_metrics() {
    let up = UpServer::start(&golden("gemma2-v4"), &["--name", "small", "--max-batch-tokens", "2048"]);

    let status = assay(&["status", "--endpoint", &up.endpoint, "--json"], b"");
    assert_eq!(status.status, Some(0), "{}", status.stderr);
    let status: Value = serde_json::from_str(&status.stdout).unwrap();
    assert!(status.to_string().contains("small"), "{status}");

    let scored = assay(&["score", "--endpoint", &up.endpoint, "--model", "small"], b"{\"text\": \"hello\"}\n");
    assert_eq!(scored.status, Some(0), "{}", scored.stderr);
    let unknown = assay(&["score", "--endpoint", &up.endpoint, "--model", "large"], b"{\"text\": \"hello\"}\n");
    assert_eq!(unknown.status, Some(2));
    assert!(unknown.stderr.contains("large") && unknown.stderr.contains("small"), "{}", unknown.stderr);

    // DNS rebinding: a page of another site sends its own name as the host
    let page = |host: &str| get(up.endpoint.rsplit('/').next().unwrap(), "/api/status", host).0;
    assert_eq!((page("localhost:7600"), page("127.0.0.1"), page("rebound.example")), (200, 200, 421));

    // the page moved from the admin port to this one
    let (code, answer) = up.get("/");
    let (_, port) = up.endpoint.rsplit_once(':').unwrap();
    assert!(code == 307 && answer.contains(&format!("location: http://assay:{port}/\r\n")), "{answer}");

    let (code, metrics) = up.get("/metrics");
    assert_eq!(code, 200);
    for name in [
        "assay_gateway_conversations_total",
        "assay_gateway_stage_seconds",
        "assay_shard_steps_total",
        "assay_connections",
    ] {
        assert!(metrics.contains(name), "{name} is not in\n{metrics}");
    }
    assert!(metrics.contains("status=\"ok\""), "{metrics}");

    // a metric without a description has no HELP line
    let described = |line: &str| metrics.contains(&line.replacen("# TYPE", "# HELP", 1));
    let types = metrics.lines().filter_map(|line| line.rsplit_once(' ').filter(|_| line.starts_with("# TYPE")));
    let unknown: Vec<_> = types.filter(|(metric, _)| !described(&format!("{metric} "))).collect();
    assert!(unknown.is_empty(), "nobody says what these are: {unknown:?}");

    assert_eq!(up.get("/livez").0, 200);
    assert_eq!(up.terminate(), Some(0));
}

#[test]
fn non_finite_scores_are_errors_and_the_server_keeps_running() {
    let folder = broken_model::with_overflowing_head("gemma2-v4");
    let up = UpServer::start(folder.path(), &["--tensor-parallel", "2", "--max-batch-tokens", "2048"]);
    for _ in 0..2 {
        let call = assay(&["score", "--endpoint", &up.endpoint], b"{\"text\": \"hello\"}\n");
        assert_eq!(call.status, Some(1), "{}", call.stderr);
        let line: Value = serde_json::from_str(&call.stdout).unwrap();
        assert_eq!((&line["scores"], &line["status"]), (&json!([null]), &json!(["internal"])), "{line}");
        assert!(line["errors"][0].as_str().unwrap().contains("finite"), "{line}");
    }
}

#[test]
fn clients_without_the_right_certificate_are_refused() {
    let authority = CertificateAuthority::new();
    let ca = authority.ca();
    let Identity { certificate, key } = authority.sign("127.0.0.1");

    let folder = tempfile::tempdir().unwrap();
    let config = folder.path().join("gateway.toml");
    let tls = format!("[tls]\ncertificate = {certificate:?}\nkey = {key:?}\nclient_ca = {ca:?}\n");
    std::fs::write(&config, tls).unwrap();
    let config = config.to_str().unwrap();

    let up = UpServer::start(&golden("gemma2-v4"), &["--config", config, "--max-batch-tokens", "2048"]);
    let endpoint = format!("https://{}", up.endpoint);
    let call = |flags: &[&str]| {
        let arguments = [&["score", "--retry-for", "1s", "--endpoint", &endpoint], flags].concat();
        assay(&arguments, b"{\"text\": \"hello\"}\n")
    };

    let ca = ca.to_str().unwrap();
    let certificate = certificate.to_str().unwrap();
    let key = key.to_str().unwrap();
    let authenticated = call(&["--ca", ca, "--certificate", certificate, "--key", key]);
    assert_eq!(authenticated.status, Some(0), "{}", authenticated.stderr);
    assert_eq!(call(&["--ca", ca]).status, Some(2), "without a certificate");
    assert_eq!(call(&[]).status, Some(2), "of an authority that nobody knows");
}

#[test]
fn a_server_takes_its_ports_and_its_model_from_its_settings() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("gateway.toml");
    // settings for the registry are accepted, although they have no effect here
    let settings = format!(
        "listen = \"127.0.0.1:0\"\nhttp = \"127.0.0.1:0\"\n[registry]\nlease = \"20s\"\n[telemetry]\nlog = \"info\"\n\
         [[models]]\nmodel = {:?}\nname = \"small\"\nmax_length = 100\n",
        golden("gemma2-v4")
    );
    std::fs::write(&file, settings).unwrap();

    let up = UpServer::spawn(&["up", "--config", file.to_str().unwrap(), "--max-batch-tokens", "2048"]);
    assert_eq!(up.get("/readyz").0, 200);
    let status = assay(&["status", "--endpoint", &up.endpoint, "--json"], b"");
    assert!(status.stdout.contains("small"), "{}", status.stdout);

    let long = jsonl([json!({ "input_ids": vec![7; 101] })]);
    let scored = assay(&["score", "--endpoint", &up.endpoint], long.as_bytes());
    assert!(scored.stdout.contains("too_long"), "{}", scored.stdout);

    let model = golden("gemma2-v4");
    let flags = ["--model", model.to_str().unwrap(), "--max-length", "200", "--max-batch-tokens", "100"];
    let flags = [&flags[..], &["--prefix-cache", "0"]].concat();
    let refused = assay(&[&["up"], &flags[..]].concat(), b"");
    assert!(refused.stderr.contains("--max-length 200 exceeds the 100 tokens"), "{}", refused.stderr);
}

#[test]
fn settings_are_checked_before_anything_starts() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("gateway.toml");
    let file = file.to_str().unwrap();

    let shown = assay(&["config", "show", "gateway"], b"");
    std::fs::write(file, &shown.stdout).unwrap();
    let good = assay(&["config", "check", "gateway", file], b"");
    assert_eq!((good.status, good.stdout), (Some(0), format!("{file}: good\n")), "{}", good.stderr);

    // a shared file may leave the model to a flag
    std::fs::write(file, "[dialects]\npreferred = [\"ms-swift\"]\n").unwrap();
    let shared = assay(&["config", "check", "gateway", file], b"");
    assert!(shared.status == Some(0) && shared.stdout.contains("start the service with --model"), "{}", shared.stderr);

    std::fs::write(file, "[limits]\nqueue_token = 5\n").unwrap();
    for arguments in [&["config", "check", "gateway", file][..], &["gateway", "--config", file]] {
        let bad = assay(arguments, b"");
        assert_eq!(bad.status, Some(2));
        assert!(bad.stderr.contains("gateway.toml:2") && bad.stderr.contains("queue_token"), "{}", bad.stderr);
    }

    let up = |settings: &str| {
        std::fs::write(file, settings).unwrap();
        let call = assay(&["up", "--config", file], b"");
        (call.status, call.stderr)
    };
    let model = "models = [{ model = \"m\" }]\n";
    for (settings, message) in [
        (String::new(), "no model is served: give --model, or [[models]] in the file"),
        (format!("{model}[limits]\nqueue_tokens = 0"), "limits.queue_tokens: expected at least 1"),
        (format!("{model}[shards.client]\ndomain = \"d\""), "shards: assay up connects to its shards in memory"),
    ] {
        let (status, stderr) = up(&settings);
        assert_eq!(status, Some(2), "{settings}");
        assert!(stderr.contains(message), "{stderr}");
    }

    let nothing = assay(&["shard"], b"");
    assert_eq!(nothing.status, Some(2));
    assert!(nothing.stderr.contains("--model"), "{}", nothing.stderr);
}

#[test]
fn several_models_are_served_on_the_same_cores() {
    let names = ["gemma2-v4", "qwen3"];
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("gateway.toml");
    std::fs::write(&file, names.map(|name| format!("[[models]]\nmodel = {:?}\n", golden(name))).concat()).unwrap();

    let ports = ["--listen", "127.0.0.1:0", "--http", "127.0.0.1:0", "--log", "info"];
    let up = UpServer::spawn(&[&["up", "--config", file.to_str().unwrap()], &ports[..]].concat());
    let endpoint = format!("http://{}", up.endpoint);

    for name in names {
        let input = messages(&golden_rows(name));
        let flags = ["--endpoint", &endpoint, "--retry-for", "60s"];
        let alone = score(&golden(name), &[], &input).all_scores();
        assert_eq!(score(Path::new(name), &flags, &input).all_scores(), alone, "{name}");
    }
}

#[cfg(target_os = "linux")]
#[test]
fn idle_sockets_beyond_the_descriptor_limit_do_not_block_clients() {
    let up = UpServer::start(&golden("gemma2-v4"), &[]);
    let limit_flags = ["--nofile=64:64", "--pid", &up.child.id().to_string()];
    assert!(std::process::Command::new("prlimit").args(limit_flags).status().unwrap().success());

    let silent: Vec<_> = (0..200).map(|_| TcpStream::connect(&up.endpoint).unwrap()).collect();
    let scored = assay(&["score", "--endpoint", &up.endpoint], br#"{"text": "a text"}"#);
    assert_eq!(scored.status, Some(0), "{}", scored.stderr);
    assert_eq!(up.terminate(), Some(0));
    drop(silent);
}

/// Tests that a full pipe on standard error does not block the server, not even at shutdown.
#[tokio::test(flavor = "multi_thread")]
async fn a_full_log_pipe_does_not_block_the_server() {
    let listen = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().to_string();
    let model = golden("gemma2-v4");
    let flags = ["up", "--listen", &listen, "--http", "none", "--threads", "1", "--log", "trace", "--model"];
    let mut command = command(&[&flags[..], &[model.to_str().unwrap()]].concat());
    let mut child = command.stdin(Stdio::null()).stdout(Stdio::null()).spawn().unwrap();

    // waits for the server
    let scored = assay(&["score", "--endpoint", &listen], b"{\"text\": \"hello\"}\n");
    assert_eq!(scored.status, Some(0), "{}", scored.stderr);

    let mut client = RewardServiceClient::connect(format!("http://{listen}")).await.unwrap();
    for _ in 0..200 {
        let input = Some(v1::item::Input::Text("hello".to_owned()));
        let request = v1::ScoreRequest { items: vec![v1::Item { input, ..v1::Item::default() }], options: None };
        let answer = timeout(WAIT_TIMEOUT, client.score(request)).await.expect("it waits for its log").unwrap();
        assert_eq!(answer.into_inner().items[0].results[0].status(), v1::Status::Ok);
    }

    drop(client);
    let pid = child.id().to_string();
    assert!(std::process::Command::new("kill").args(["-TERM", &pid]).status().unwrap().success());
    wait_until("the server ends", WAIT_TIMEOUT, || child.try_wait().unwrap().is_some());
    assert_eq!(child.wait().unwrap().code(), Some(0));

    // the log was larger than the pipe's buffer
    let mut log = Vec::new();
    child.stderr.take().unwrap().read_to_end(&mut log).unwrap();
    assert!(log.len() >= 60_000, "{} bytes", log.len());
}

#[test]
fn http_1_clients_are_told_to_disconnect_before_the_server_ends() {
    let folder = tempfile::tempdir().unwrap();
    let config = folder.path().join("gateway.toml");
    std::fs::write(&config, "[limits]\nlame_duck = \"10m\"\n").unwrap();
    let server = UpServer::start(&golden("qwen3"), &["--config", config.to_str().unwrap()]);

    let mut stream = TcpStream::connect(server.endpoint.trim_start_matches("http://")).unwrap();
    stream.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    let mut lines = BufReader::new(stream.try_clone().unwrap()).lines().map(Result::unwrap);
    let mut response_head = || {
        write!(stream, "HEAD / HTTP/1.1\r\nhost: localhost\r\n\r\n").unwrap();
        lines.by_ref().take_while(|line| !line.is_empty()).collect::<Vec<_>>().join("\n")
    };

    let head = response_head();
    assert!(head.starts_with("HTTP/1.1 200") && !head.contains("connection: close"), "{head}");

    server.send_sigterm();
    wait_until("the server drains", WAIT_TIMEOUT, || server.get("/readyz").1.contains("draining"));
    let head = response_head();
    assert!(head.starts_with("HTTP/1.1 200") && head.contains("connection: close"), "{head}");
    assert_eq!(lines.next(), None);
}

#[test]
fn an_unloaded_generation_leaves_no_series_and_its_path_cannot_control_the_terminal() {
    let server = UpServer::start(&golden("qwen3"), &[]);
    let models = |arguments: &[&str]| {
        let call = assay(&[&["models"], arguments, &["--endpoint", &server.endpoint]].concat(), b"");
        assert_eq!(call.status, Some(0), "{}", call.stderr);
        call.stdout + &call.stderr
    };
    let replica_count = || {
        let (_, metrics) = server.get("/metrics");
        let labels = metrics.lines().filter(|line| line.starts_with("assay_shard_"));
        labels.filter_map(|line| line.split('"').nth(1)).collect::<std::collections::BTreeSet<_>>().len()
    };

    let folder = tempfile::tempdir().unwrap();
    let source = folder.path().join("a\x1b[2Jb");
    std::fs::create_dir(&source).unwrap();
    for file in std::fs::read_dir(golden("qwen3")).unwrap().map(Result::unwrap) {
        std::os::unix::fs::symlink(file.path(), source.join(file.file_name())).unwrap();
    }
    let text = models(&["load", source.to_str().unwrap()]) + &models(&["list"]);
    assert!(!text.contains('\x1b') && text.contains(r"a\u001b[2Jb"), "{text:?}");
    assert_eq!(replica_count(), 2);

    models(&["unload", "2"]);
    wait_until("only the served replica has series", WAIT_TIMEOUT, || replica_count() == 1);
}
