//! Tests the commands that use a gateway, with a fake one that responds out of order, breaks connections, is full, or
//! is unavailable. Every line is written once and in its place, and the exit status reports failures.

use std::collections::BTreeSet;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use tests::golden;
use tonic::Status;

use crate::support::assay::{CommandOutput, assay, command, jsonl, wait_until};
use crate::support::fake_gateway::{Behaviour, FakeGateway, score_of};
use crate::support::up::UpServer;
use crate::support::workdir::Workdir;

/// Timeout for what commands and gateways do soon.
const WAIT_TIMEOUT: Duration = Duration::from_secs(120);

/// Runs `assay score` with these endpoints.
fn score(endpoints: &[&FakeGateway], flags: &[&str], input: &str) -> CommandOutput {
    let endpoints = endpoints.iter().map(|fake| fake.address.as_str()).collect::<Vec<_>>().join(",");
    assay(&[&["score", "--endpoint", &endpoints], flags].concat(), input.as_bytes())
}

/// Returns numbered lines.
fn numbered_lines(count: usize) -> String {
    jsonl((0..count).map(|number| json!({ "id": number, "text": number.to_string() })))
}

#[track_caller]
fn lines(call: &CommandOutput) -> Vec<Value> {
    call.stdout.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

/// Checks that each of the numbered lines has its score, once and in its place.
#[track_caller]
fn check_numbers(call: &CommandOutput, count: usize) {
    assert_eq!(call.status, Some(0), "{}", call.stderr);
    let lines = lines(call);
    assert_eq!(lines.len(), count, "{}", call.stderr);
    for (number, line) in lines.iter().enumerate() {
        let score = line["scores"][0].as_f64().map(|score| score as f32);
        assert_eq!((&line["id"], score), (&json!(number), score_of(&number.to_string())), "{line}");
    }
}

fn read_json(path: &Path) -> Value {
    serde_json::from_slice(&std::fs::read(path).unwrap()).unwrap()
}

// === score ===

#[test]
fn output_keeps_the_input_order_when_answers_arrive_out_of_order() {
    let fake = FakeGateway::start(Behaviour { reversed_batch: 7, ..Behaviour::default() });
    let folder = tempfile::tempdir().unwrap();
    let stats = folder.path().join("stats.json");
    let flags = ["--stats", stats.to_str().unwrap(), "--tenant", "team-a", "--max-length", "50", "--truncate", "left"];

    let call = score(&[&fake], &flags, &numbered_lines(100));
    check_numbers(&call, 100);

    let stats = read_json(&stats);
    assert_eq!((&stats["conversations"], &stats["failed"], &stats["resent"]), (&json!(100), &json!(0), &json!(0)));
    assert_eq!((&stats["input_tokens"], &stats["fingerprint"]), (&json!(190), &json!("finger")));
    assert_eq!(stats.get("steps"), None);

    let notes = fake.recorded();
    assert_eq!(notes.tenants, ["team-a"]);
    assert_eq!(notes.streams, [(1..=100).collect::<Vec<_>>()]);
    let options = notes.options[0].clone().unwrap();
    assert_eq!((options.max_length, options.truncation, &*options.model), (50, 2, ""));
}

#[test]
fn invalid_lines_are_reported_in_place_and_do_not_stop_the_run() {
    let fake = FakeGateway::start(Behaviour { reversed_batch: 3, ..Behaviour::default() });
    let calls =
        json!([{ "role": "user", "content": "1" }, { "role": "assistant", "tool_calls": [{}], "content": "2" }]);
    let turns = json!([{ "role": "user", "content": "1" }, { "role": "assistant", "content": "25" }]);
    let input = jsonl([json!({ "id": "a", "messages": turns }), json!({ "messages": calls })])
        + "nope\n"
        + &jsonl([
            json!({ "prompt": "q", "responses": ["1.5", 3, "x", "-2"] }),
            json!({ "input_ids": [40] }),
            json!({ "text": "y" }),
        ]);

    let call = score(&[&fake], &[], &input);
    assert_eq!(call.status, Some(1), "{}", call.stderr);

    let lines = lines(&call);
    assert_eq!(lines[0], json!({ "id": "a", "scores": [2.5], "tokens": [2], "status": ["ok"] }));
    let error = |line: usize, item: usize| lines[line]["errors"][item].as_str().unwrap_or_default();
    // messages with additional fields are sent as a whole
    assert_eq!(lines[1], json!({ "scores": [0.2], "tokens": [1], "status": ["ok"] }));
    assert!(error(2, 0).starts_with("-:3: not a JSON object"), "{}", lines[2]);
    assert_eq!(lines[3]["scores"], json!([0.15, null, null, -0.2]));
    assert_eq!(lines[3]["status"], json!(["ok", "invalid", "invalid", "ok"]));
    assert_eq!(error(3, 1), "-:4: responses[1]: content must be text, found the number 3");
    assert_eq!(error(3, 2), "-:4: \"x\" is no number");
    assert_eq!(lines[4], json!({ "scores": [4.0], "tokens": [2], "status": ["ok"] }));
    assert_eq!(lines[5]["status"], json!(["invalid"]));
    assert!(call.stderr.contains("4 of 9 conversations have no score"), "{}", call.stderr);
}

#[test]
fn a_broken_stream_is_resumed() {
    // breaks twice, with and without a status, while lines wait behind answered ones
    let fake = FakeGateway::start(Behaviour { reversed_batch: 4, break_after: [6, 9].into(), ..Behaviour::default() });
    let folder = tempfile::tempdir().unwrap();
    let stats = folder.path().join("stats.json");

    check_numbers(&score(&[&fake], &["--stats", stats.to_str().unwrap()], &numbered_lines(60)), 60);

    let notes = fake.recorded();
    assert_eq!((notes.streams.len(), notes.responses), (3, 60));
    assert!(notes.options.iter().all(Option::is_some), "each stream has options");
    let seen: BTreeSet<u64> = notes.streams.iter().flatten().copied().collect();
    assert_eq!(seen, (1..=60).collect());
    assert!(read_json(&stats)["resent"].as_u64().unwrap() > 0);
}

#[test]
fn connecting_to_a_tls_or_admin_port_by_mistake_gives_a_hint() {
    // a server with TLS responds to HTTP/2 with an alert
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let secured = listener.local_addr().unwrap().to_string();
    thread::spawn(move || {
        for mut stream in listener.incoming().map(Result::unwrap) {
            let _ = stream.write_all(&[21, 3, 1, 0, 2, 2, 70]);
        }
    });

    let up = UpServer::start(&golden("gemma2-v4"), &[]);
    let ports = [(&*secured, "this port may require TLS"), (up.http(), "this is the admin port")];
    for (address, expected) in ports {
        for command in ["score", "status"] {
            let call = assay(&[command, "--endpoint", &format!("http://{address}")], numbered_lines(1).as_bytes());
            assert!(call.status == Some(2) && call.stderr.contains(expected), "{command}: {}", call.stderr);
        }
    }

    // a client that disconnects after all responses counts as a successful call
    check_stream_is_counted(&up);
}

/// Scores lines with a real gateway, and checks that it counts the stream as successful.
#[track_caller]
fn check_stream_is_counted(up: &UpServer) {
    let call = assay(&["score", "--endpoint", &up.endpoint], numbered_lines(20).as_bytes());
    assert_eq!(call.status, Some(0), "{}", call.stderr);
    let counted = |code: &str| up.get("/metrics").1.contains(&format!("rpc=\"ScoreStream\",code=\"{code}"));
    wait_until("the stream is counted", WAIT_TIMEOUT, || counted(""));
    assert!(counted("ok\"} 1"), "{}", up.get("/metrics").1);
}

#[test]
fn the_next_endpoint_takes_over() {
    let dead = FakeGateway::start(Behaviour::default());
    let address = dead.address.clone();
    drop(dead);
    let fake = FakeGateway::start(Behaviour::default());
    let endpoints = format!("{address},http://{}", fake.address);

    // each run begins with a random endpoint
    let begins_with_the_dead = |_| {
        let call = assay(&["score", "--endpoint", &endpoints], numbered_lines(20).as_bytes());
        check_numbers(&call, 20);
        call.stderr.contains("trying again")
    };
    assert!((0..40).any(begins_with_the_dead) && !(0..40).all(begins_with_the_dead));
}

#[test]
fn a_gateway_without_replicas_is_left_for_one_that_scores() {
    let cut_off = FakeGateway::start(Behaviour { silent: true, ready_replicas: 0, ..Behaviour::default() });
    let healthy = FakeGateway::start(Behaviour::default());
    while cut_off.recorded().streams.is_empty() {
        check_numbers(&score(&[&cut_off, &healthy], &[], &numbered_lines(20)), 20);
    }
}

#[test]
fn a_gateway_that_dies_is_replaced_by_the_next() {
    let stalling = || Behaviour { max_responses: 150, ..Behaviour::default() };
    let mut fakes = vec![FakeGateway::start(stalling()), FakeGateway::start(stalling())];
    let endpoints = format!("{},{}", fakes[0].address, fakes[1].address);

    let mut child = command(&["score", "--endpoint", &endpoints]).spawn().unwrap();
    child.stdin.take().unwrap().write_all(numbered_lines(200).as_bytes()).unwrap();
    let mut answers = BufReader::new(child.stdout.take().unwrap()).lines().map(|line| line.unwrap() + "\n");

    // neither gateway answers all lines, so the second one must get only those without an answer
    let mut stdout: String = answers.by_ref().take(50).collect();
    fakes.retain(|fake| fake.recorded().responses == 0);
    stdout.extend(answers);

    let output = child.wait_with_output().unwrap();
    let stderr = String::from_utf8(output.stderr).unwrap();
    check_numbers(&CommandOutput { status: output.status.code(), stdout, stderr }, 200);
}

#[test]
fn a_gateway_may_come_late() {
    let address = FakeGateway::start(Behaviour::default()).address.clone();

    let call = std::thread::scope(|scope| {
        let call = scope.spawn(|| assay(&["score", "--endpoint", &address], numbered_lines(20).as_bytes()));
        std::thread::sleep(Duration::from_millis(700));
        let _fake = FakeGateway::start_at(&address, Behaviour::default());
        call.join().unwrap()
    });

    check_numbers(&call, 20);
}

#[test]
fn unavailable_items_are_resent_until_the_retry_time_ends() {
    let fake = FakeGateway::start(Behaviour { first_unavailable: true, ..Behaviour::default() });
    check_numbers(&score(&[&fake], &[], &numbered_lines(30)), 30);

    let never = FakeGateway::start(Behaviour { never_available: true, ..Behaviour::default() });
    // the command must have read the end of its input by then
    let call = score(&[&never], &["--retry-for", "5s"], &numbered_lines(2));
    assert_eq!(call.status, Some(1), "{}", call.stderr);
    let expected =
        json!({ "id": 0, "scores": [null], "tokens": [0], "status": ["unavailable"], "errors": ["-:1: no replica"] });
    assert_eq!(lines(&call)[0], expected);
}

#[test]
fn a_job_that_is_killed_while_it_retries_an_outage_loses_no_score() {
    let work = Workdir::with_rows((0..40).map(|number| json!({ "id": number, "text": number.to_string() })));
    let line = |fake: &FakeGateway| {
        let [rows, out] = ["rows.jsonl", "out.jsonl"].map(|name| work.path(name).display().to_string());
        // without the flag, the job would send a row to learn the fingerprint
        format!("score --endpoint {} --mixed-versions --input {rows} --output {out}", fake.address)
    };
    work.run(&line(&FakeGateway::start(Behaviour::default())));
    let complete = work.rows("out.jsonl");

    // every second one of 30 rows has failed
    let outage = json!({ "scores": [null], "tokens": [0], "status": ["unavailable"] });
    let stored = (0..30).map(|number| if number % 2 == 0 { complete[number].clone() } else { outage.clone() });
    work.write("out.jsonl.run", &work.manifest("out.jsonl").to_string());
    work.write("out.jsonl", &jsonl(stored));

    let stalling = FakeGateway::start(Behaviour { max_responses: 5, ..Behaviour::default() });
    let mut job = command(&Vec::from_iter(line(&stalling).split(' '))).spawn().unwrap();
    let copied = || std::fs::read_to_string(work.path("out.jsonl.retry")).unwrap_or_default().matches('\n').count();
    wait_until("five rows are retried", WAIT_TIMEOUT, || copied() == 10);
    job.kill().unwrap();
    job.wait().unwrap();

    let fake = FakeGateway::start(Behaviour::default());
    work.run(&line(&fake));
    assert_eq!(work.rows("out.jsonl"), complete);
    assert_eq!(fake.recorded().responses, 10 + 10);
    assert!(!work.path("out.jsonl.retry").exists());
}

#[test]
fn an_unreachable_gateway_or_a_refusal_ends_the_command_with_status_2() {
    let check_refused = |call: CommandOutput, expected: &str| {
        assert_eq!((call.status, &*call.stdout), (Some(2), ""), "{}", call.stderr);
        assert!(call.stderr.contains(expected), "{}", call.stderr);
    };

    let address = FakeGateway::start(Behaviour::default()).address.clone();
    let folder = tempfile::tempdir().unwrap();
    let output = folder.path().join("scores.jsonl");
    std::fs::write(&output, "kept").unwrap();
    let flags = ["score", "--endpoint", &address, "--retry-for", "300ms", "--output", output.to_str().unwrap()];
    check_refused(assay(&flags, b""), "is it up, and is this the port for gRPC?");
    assert_eq!(std::fs::read_to_string(&output).unwrap(), "kept");

    let fake = FakeGateway::start(Behaviour::default());
    check_refused(
        score(&[&fake], &["--model", "other"], ""),
        "the model other is not served: name one of fake; --model names it",
    );
    check_refused(score(&[&fake], &["--max-length", "101"], ""), "exceeds the model's limit of 100 tokens");

    let refuses = Some(Status::permission_denied("not for you"));
    let closed = FakeGateway::start(Behaviour { stream_refusal: refuses, ..Behaviour::default() });
    let refused = score(&[&closed], &[], &numbered_lines(3));
    assert!(!refused.stderr.contains("trying again"), "{}", refused.stderr);
    check_refused(refused, "not for you");

    let refusal = Some(Status::unavailable("the key is pinned"));
    let pinned = FakeGateway::start(Behaviour { call_refusal: refusal, ..Behaviour::default() });
    let refused = score(&[&pinned], &["--timeout", "30s", "--retry-for", "1ms"], &numbered_lines(3));
    check_refused(refused, ": the key is pinned\n");

    let empty = FakeGateway::start(Behaviour { ready_replicas: 0, silent: true, ..Behaviour::default() });
    check_refused(
        score(&[&empty], &["--retry-for", "500ms"], &numbered_lines(3)),
        "no replica of the model was ready for 0.5 s",
    );
    check_refused(score(&[&fake], &["--threads", "2"], ""), "cannot be used with");
}

#[test]
fn a_second_version_of_the_model_ends_the_run_unless_it_is_wanted() {
    let fake = || FakeGateway::start(Behaviour { upgraded_after: Some(20), ..Behaviour::default() });
    let call = score(&[&fake()], &[], &numbered_lines(50));
    assert_eq!((call.status, lines(&call).len()), (Some(2), 20), "{}", call.stderr);
    for part in ["fingerprint finger-2", "fingerprint finger,", "cannot be compared", "--mixed-versions"] {
        assert!(call.stderr.contains(part), "{part}: {}", call.stderr);
    }

    let folder = tempfile::tempdir().unwrap();
    let stats = folder.path().join("stats.json");
    check_numbers(
        &score(&[&fake()], &["--mixed-versions", "--stats", stats.to_str().unwrap()], &numbered_lines(50)),
        50,
    );
    assert_eq!(read_json(&stats)["fingerprint"], "finger, finger-2");
}

#[test]
fn a_line_has_a_deadline_of_its_own() {
    let fake = FakeGateway::start(Behaviour { queue_full_calls: 3, ..Behaviour::default() });
    check_numbers(&score(&[&fake], &["--timeout", "20s"], &numbered_lines(10)), 10);
    assert_eq!(fake.recorded().streams.len(), 0);
    assert!(fake.recorded().timeouts.iter().all(|timeout| timeout == "20000000u"), "{:?}", fake.recorded().timeouts);

    // the three calls that found no room come again with new numbers
    let mut places = fake.recorded().sequence_headers.clone();
    places.sort_by_key(|place| (place.len(), place.clone()));
    let (sequence, _) = places[0].split_once('-').unwrap();
    assert_eq!(places, (0..13).map(|number| format!("{sequence}-{number}")).collect::<Vec<_>>());

    let slow = FakeGateway::start(Behaviour { delay: Duration::from_secs(60), ..Behaviour::default() });
    let call = score(&[&slow], &["--timeout", "300ms"], &jsonl([json!({ "prompt": "q", "responses": ["1", "2"] })]));
    assert_eq!(call.status, Some(1), "{}", call.stderr);
    assert_eq!(lines(&call)[0]["status"], json!(["deadline_exceeded", "deadline_exceeded"]));
}

#[test]
fn the_number_of_lines_in_flight_is_bounded() {
    const LINES: usize = 20_000;
    let fake = FakeGateway::start(Behaviour { silent: true, ..Behaviour::default() });
    let mut child = command(&["score", "--endpoint", &fake.address]).spawn().unwrap();
    let mut stdin = child.stdin.take().unwrap();

    let in_flight = std::thread::scope(|scope| {
        scope.spawn(move || drop(stdin.write_all(numbered_lines(LINES).as_bytes())));
        let count = || fake.recorded().streams.first().map_or(0, Vec::len);
        wait_until("the window is full", WAIT_TIMEOUT, || count() >= 1024);
        // time for further lines to arrive, if there were any
        std::thread::sleep(Duration::from_millis(500));
        child.kill().unwrap();
        child.wait().unwrap();
        count()
    });

    assert_eq!(in_flight, 1024);
}

#[test]
fn an_answer_is_written_while_the_input_goes_on() {
    let fake = FakeGateway::start(Behaviour::default());
    let mut child = command(&["score", "--endpoint", &fake.address]).spawn().unwrap();
    let mut stdin = child.stdin.take().unwrap();
    let mut answers = BufReader::new(child.stdout.take().unwrap()).lines();

    for number in 0..3 {
        stdin.write_all(jsonl([json!({ "text": number.to_string() })]).as_bytes()).unwrap();
        let line: Value = serde_json::from_str(&answers.next().unwrap().unwrap()).unwrap();
        assert_eq!(line["status"], json!(["ok"]));
    }

    drop(stdin);
    assert!(child.wait().unwrap().success());
}

// === status ===

#[test]
fn the_status_is_a_table_or_json() {
    let fake = FakeGateway::start(Behaviour::default());
    let call = assay(&["status", "--endpoint", &fake.address], b"");
    assert_eq!(call.status, Some(0), "{}", call.stderr);
    let heading =
        format!("gateway fake-0 at http://{}\n\nMODEL  GENERATION", fake.address.trim_start_matches("http://"));
    assert!(call.stdout.starts_with(&heading), "{}", call.stdout);
    let row = call.stdout.lines().find(|line| line.starts_with("replica-0")).unwrap();
    assert_eq!(row.split_whitespace().collect::<Vec<_>>(), ["replica-0", "fake", "ready", "0", "1/1", "serving"]);

    let call = assay(&["status", "--endpoint", &fake.address, "--json"], b"");
    let status: Value = serde_json::from_str(&call.stdout).unwrap();
    assert_eq!((&status["gateway"], &status["ready"]), (&json!("fake-0"), &json!(true)));
    assert_eq!(status["models"][0]["tokens_per_second"], json!(7.0));
    assert_eq!(status["replicas"][0]["ranks"], json!([{ "rank": 0, "progress": "serving" }]));
}

#[test]
fn status_exits_with_1_without_replicas_and_2_without_a_gateway() {
    let fake = FakeGateway::start(Behaviour { ready_replicas: 0, ..Behaviour::default() });
    assert_eq!(assay(&["status", "--endpoint", &fake.address], b"").status, Some(1));

    let address = fake.address.clone();
    drop(fake);
    let call = assay(&["status", "--endpoint", &address], b"");
    assert_eq!((call.status, &*call.stdout), (Some(2), ""));
    assert!(call.stderr.contains("refused") && call.stderr.contains("port for gRPC?"), "{}", call.stderr);

    let fake = FakeGateway::start(Behaviour::default());
    let both = format!("{address},{}", fake.address);
    assert_eq!(assay(&["status", "--endpoint", &both], b"").status, Some(0));
}

#[test]
fn status_watch_measures_the_rate_between_readings() {
    let fake = FakeGateway::start(Behaviour::default());
    let start = Instant::now();
    let mut child = command(&["status", "--endpoint", &fake.address, "--watch", "0.2", "--json"]).spawn().unwrap();
    let lines = BufReader::new(child.stdout.take().unwrap()).lines();

    let rates: Vec<f64> = lines
        .take(3)
        .map(|line| {
            serde_json::from_str::<Value>(&line.unwrap()).unwrap()["models"][0]["tokens_per_second"].as_f64().unwrap()
        })
        .collect();

    // the output is closed now, so the command ends
    wait_until("the command ends", WAIT_TIMEOUT, || child.try_wait().unwrap().is_some());
    assert_eq!(rates[0], 7.0);
    // each reading adds a thousand tokens, after at least 0.2 s
    let slowest = 1000.0 / start.elapsed().as_secs_f64();
    assert!(rates[1..].iter().all(|rate| (slowest..5100.0).contains(rate)), "{rates:?}");
}

// === bench ===

/// Runs `assay bench` for about a second and returns its report.
fn bench(fake: &FakeGateway, flags: &[&str]) -> (CommandOutput, Value) {
    let folder = tempfile::tempdir().unwrap();
    let json = folder.path().join("bench.json");
    // without a warm-up, the first calls count however late their answers come
    let common = ["bench", "--endpoint", &fake.address, "--warmup", "0", "--duration", "800ms"];
    let call = assay(&[&common[..], &["--json", json.to_str().unwrap()], flags].concat(), b"");
    (call, read_json(&json))
}

/// Checks that the numbers of conversations, calls and histogram entries are consistent.
#[track_caller]
fn check_counts(report: &Value, conversations_per_call: u64) {
    let count = |value: &Value| value.as_u64().unwrap();
    let statuses: u64 = report["statuses"].as_object().unwrap().values().map(count).sum();
    assert_eq!(statuses, count(&report["calls"]) * conversations_per_call, "{report}");

    let answered: u64 = report["latency_histogram"].as_array().unwrap().iter().map(|step| count(&step[1])).sum();
    assert!(answered <= count(&report["calls"]), "{report}");
    assert_eq!(count(&report["conversations"]), report["statuses"].get("ok").map_or(0, count), "{report}");
    let rate = count(&report["conversations"]) as f64 / report["seconds"].as_f64().unwrap();
    assert!((report["conversations_per_second"].as_f64().unwrap() - rate).abs() < 1e-6, "{report}");
    let latency = |key: &str| report["latency_seconds"][key].as_f64().unwrap();
    assert!(latency("p50") <= latency("p99") && latency("p99") <= latency("max"), "{report}");
}

#[test]
fn closed_loop_bench_keeps_the_given_concurrency() {
    let fake = FakeGateway::start(Behaviour { delay: Duration::from_millis(20), ..Behaviour::default() });
    for (flags, per_call) in [(&["--batch", "3"][..], 3), (&["--stream"], 1)] {
        let (call, report) = bench(&fake, &[&["--concurrency", "4", "--tokens", "5..9"], flags].concat());
        assert_eq!(call.status, Some(0), "{}{}", call.stdout, call.stderr);
        check_counts(&report, per_call);
        // 4 concurrent calls of 20 ms for 0.8 s, or fewer on a busy machine
        assert!((1..=180).contains(&report["calls"].as_u64().unwrap()), "{report}");
        assert_eq!(
            (&report["unanswered"], &report["queue_seconds"]["p50"]),
            (&json!(0), &report["queue_seconds"]["max"])
        );
        assert!(call.stdout.contains("CONVERSATIONS/S") && call.stdout.contains("up to"), "{}", call.stdout);
    }
}

#[test]
fn open_loop_bench_measures_latency_from_the_scheduled_time() {
    let fake = FakeGateway::start(Behaviour::default());
    let (call, report) = bench(&fake, &["--rate", "200", "--group", "2", "--text"]);
    // the generated text is not a number, which the fake refuses
    assert_eq!(call.status, Some(1), "{}", call.stderr);
    check_counts(&report, 2);
    assert_eq!(report["conversations"], json!(0));
    assert_eq!(report["statuses"]["invalid"].as_u64(), report["calls"].as_u64().map(|calls| 2 * calls));

    // one stream responds every 20 ms, and 200 items arrive per second: the latency must include the time in the queue
    let slow = FakeGateway::start(Behaviour { delay: Duration::from_millis(20), ..Behaviour::default() });
    let (_, report) = bench(&slow, &["--rate", "200", "--stream"]);
    check_counts(&report, 1);
    assert!(report["latency_seconds"]["max"].as_f64().unwrap() > 0.5, "{report}");
}

#[test]
fn bench_counts_refused_calls_by_status_code() {
    let fake = FakeGateway::start(Behaviour { queue_full_calls: u64::MAX, ..Behaviour::default() });
    let (call, report) = bench(&fake, &["--concurrency", "2"]);
    assert_eq!(call.status, Some(1), "{}", call.stderr);
    check_counts(&report, 1);
    assert_eq!(report["statuses"]["ResourceExhausted"], report["calls"]);
    assert_eq!(report["first_failure"], json!("ResourceExhausted: full"));

    let address = fake.address.clone();
    drop(fake);
    let call = assay(&["bench", "--endpoint", &address], b"");
    assert_eq!(call.status, Some(2));
    assert!(call.stderr.contains("assay status --endpoint"), "{}", call.stderr);
}

#[test]
fn a_bench_that_is_interrupted_reports_what_it_has() {
    let fake = FakeGateway::start(Behaviour { delay: Duration::from_millis(5), ..Behaviour::default() });
    let flags = ["bench", "--endpoint", &fake.address, "--warmup", "0", "--duration", "10m"];
    let child = command(&flags).spawn().unwrap();
    wait_until("100 answers", WAIT_TIMEOUT, || fake.recorded().responses >= 100);

    let kill = std::process::Command::new("kill").args(["-INT", &child.id().to_string()]).status().unwrap();
    assert!(kill.success());

    let output = child.wait_with_output().unwrap();
    let stdout = String::from_utf8(output.stdout).unwrap();
    assert!(stdout.contains("CONVERSATIONS/S") && stdout.lines().any(|line| line.starts_with("ok ")), "{stdout}");
}

mod timed {
    use super::*;

    #[test]
    fn bench_reaches_its_concurrency_or_its_rate() {
        let slow = FakeGateway::start(Behaviour { delay: Duration::from_millis(20), ..Behaviour::default() });
        let fast = FakeGateway::start(Behaviour::default());
        for (fake, flags, expected) in [
            (&slow, "--concurrency 4", 20..=180),
            (&slow, "--concurrency 4 --batch 3", 10..=180),
            (&slow, "--concurrency 4 --stream", 10..=180),
            (&fast, "--rate 200 --group 2 --text", 40..=129),
        ] {
            let calls = bench(fake, &flags.split(' ').collect::<Vec<_>>()).1["calls"].as_u64().unwrap();
            assert!(expected.contains(&calls), "{flags}: {calls} calls");
        }
    }
}
