//! Tests the queue before an engine: faults, cancellation, fairness and budgets.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::ops::Range;
use std::thread;
use std::time::Duration;

use serde_json::{Value, json};

use crate::support::assay::wait_until;
use crate::support::fake_engine::{FakeEngine, Fault, SLOTS, WORDINGS, probability, workdir};
use crate::support::up::UpServer;
use crate::support::workdir::Workdir;

const TIMEOUT: Duration = Duration::from_secs(120);

/// A server with a key for each of two tenants.
struct Served {
    workdir: Workdir,
    up: UpServer,
    keys: [String; 2],
}

/// A request whose answer has not been read. Dropping it closes its connection.
struct Call(TcpStream);

impl Served {
    fn start(engines: &[&FakeEngine], keys: &str, budget: u64) -> Self {
        let workdir = workdir(engines, keys, []);
        let keys = ["first", "second"].map(|tenant| {
            let printed =
                workdir.run(&format!("keys create --file keys.toml --tenant {tenant} --budget {budget}/month"));
            printed.lines().next().unwrap().to_owned()
        });
        Self { up: workdir.serve("--reward reward.toml --keys keys.toml"), workdir, keys }
    }

    fn send(&self, tenant: usize, numbers: Range<u32>, timeout: Duration) -> Call {
        let responses: Vec<_> = numbers.map(|number| number.to_string()).collect();
        let body = json!({ "items": [{ "prompt": "a", "responses": responses }] }).to_string();
        let mut stream = TcpStream::connect(&self.up.endpoint).unwrap();
        let headers = format!("authorization: Bearer {}\r\ngrpc-timeout: {}m", self.keys[tenant], timeout.as_millis());
        let length = body.len();
        write!(stream, "POST /assay/v1/score HTTP/1.0\r\ncontent-type: application/json\r\n").unwrap();
        write!(stream, "host: localhost\r\n{headers}\r\ncontent-length: {length}\r\n\r\n{body}").unwrap();
        Call(stream)
    }

    fn score(&self, numbers: Range<u32>) -> Vec<Value> {
        self.send(0, numbers, TIMEOUT).results()
    }

    /// Runs a command as the first tenant.
    fn output(&self, command: &str) -> String {
        self.workdir.output(&format!("{command} --endpoint {} --api-key {}", self.up.url(), self.keys[0])).1
    }

    fn status(&self) -> Value {
        serde_json::from_str(&self.output("status --json")).unwrap()
    }
}

impl Call {
    fn body(mut self) -> Value {
        let mut answer = String::new();
        self.0.read_to_string(&mut answer).unwrap();
        serde_json::from_str(answer.split_once("\r\n\r\n").unwrap().1).unwrap()
    }

    fn results(self) -> Vec<Value> {
        let body = self.body();
        body["items"][0]["results"].as_array().unwrap_or_else(|| panic!("{body}")).clone()
    }
}

#[track_caller]
fn assert_contains(text: &str, part: &str) {
    assert!(text.contains(part), "{part:?} is not in {text}");
}

/// One engine fails in every tenth call, and dies and returns. The other one is sometimes full.
fn judge_under_faults(count: u32) {
    let [mut faulty, busy] = [FakeEngine::start(), FakeEngine::start()];
    let faults = [Fault::Stall, Fault::Busy, Fault::Error, Fault::Nonsense, Fault::Oversize];
    let mut random = fastrand::Rng::with_seed(1);
    let mut other_random = random.fork();
    faulty.state().fault = Some(Box::new(move |_| faults.get(random.usize(..50)).copied()));
    busy.state().fault = Some(Box::new(move |_| (other_random.usize(..20) == 0).then_some(Fault::Busy)));
    let served = Served::start(&[&faulty, &busy], "engine.window = 32\nengine.timeout = '10s'", 10_000_000);

    let calls: Vec<_> = (0..count).step_by(100).map(|first| served.send(0, first..first + 100, TIMEOUT)).collect();
    wait_until("the engine works", TIMEOUT, || faulty.state().written.len() > count as usize / 10);
    faulty.kill();
    thread::sleep(Duration::from_millis(100));
    faulty.restart();

    let results: Vec<_> = calls.into_iter().flat_map(Call::results).collect();
    let mut tokens = 0;
    for (number, result) in (0..).zip(&results) {
        assert!(result["score"].as_f64().is_some_and(|score| (score - probability(number)).abs() < 1e-6), "{result}");
        tokens += result["tokens"].as_u64().unwrap() + busy.critique_tokens();
    }
    assert_eq!(results.len(), count as usize);

    let status = served.status();
    assert_eq!(status["usage"][0]["scores"], count, "{status}");
    assert_eq!([&status["usage"][0]["tokens"], &status["budgets"][0]["spent"]], [tokens; 2], "{status}");
    assert_eq!(status["models"][0]["conversations"], 0, "{status}");
    for reason in ["busy", "error", "malformed", "broken"] {
        assert_contains(&served.up.get("/metrics").1, &format!("reason=\"{reason}\""));
    }

    // the return of the engine has cleared the cache
    wait_until("scores are cached", TIMEOUT, || served.score(0..10).iter().all(|result| result["cached"] == true));
}

#[test]
fn a_failing_or_dead_engine_gives_no_substitute_and_is_reported() {
    let mut engine = FakeEngine::start();
    engine.state().fault = Some(Box::new(|number| (number == 777).then_some(Fault::Error)));
    let served = Served::start(&[&engine], "missing = 0", 10_000);

    let results = served.score(776..778);
    assert_eq!([&results[0]["status"], &results[1]["status"]], ["ok", "internal"]);
    assert!(results[1]["substitute"].is_null());
    assert_contains(&results[1].to_string(), "about 777");
    assert_contains(&served.output("check"), "judge/engine-0 answered 500 Internal Server Error: see its log");

    engine.kill();
    // the call must reach the queue before its deadline
    let result = served.send(0, 1..2, Duration::from_secs(5)).results().remove(0);
    assert!(result["status"] == "unavailable" && result["substitute"].is_null(), "{result}");
    assert_contains(&served.output("check"), "judge/engine-0 is lost, cannot be reached");
    assert_eq!(served.status()["ready"], false);
    wait_until("the gauge is set", TIMEOUT, || served.up.get("/metrics").1.contains("state=\"lost\"} 1"));

    let waiting = served.send(0, 1..2, TIMEOUT);
    engine.restart();
    assert_eq!(waiting.results()[0]["status"], "ok");
    assert_ne!(served.score(776..777)[0]["cached"], true, "the engine may have other weights now");
}

#[test]
fn the_bad_rows_of_a_tenant_take_no_url_out() {
    let engine = FakeEngine::start();
    engine.state().fault =
        Some(Box::new(|number| [Fault::Error, Fault::BadGateway].get(number as usize / 10).copied()));
    let served = Served::start(&[&engine], "", 10_000);

    served.score(99..100);
    assert!(served.score(0..20).iter().all(|result| result["status"] == "internal"));
    assert_eq!(served.score(99..100)[0]["cached"], true, "an outage has cleared the cache");
}

#[test]
fn a_short_fault_does_not_use_up_the_attempts_at_once() {
    let engine = FakeEngine::start();
    let served = Served::start(&[&engine], "", 10_000);
    for (number, fault) in (0..).zip([Fault::Error, Fault::BadGateway]) {
        let end = std::time::Instant::now() + Duration::from_millis(500);
        engine.state().fault = Some(Box::new(move |_| end.elapsed().is_zero().then_some(fault)));
        assert_eq!(served.score(number..number + 1)[0]["status"], "ok");
    }
}

#[test]
fn a_full_queue_costs_no_attempt_and_shrinks_the_window() {
    let engine = FakeEngine::start();
    let served = Served::start(&[&engine], "engine.window = 64", 100_000);
    engine.state().room = Some(SLOTS);
    engine.state().critique_time = Duration::from_millis(20);

    assert!(served.score(0..100).iter().all(|result| result["status"] == "ok"));
    // a question takes two calls, and the first window is refused
    let calls = engine.state().calls;
    assert!(calls < 400, "{calls}");
}

#[test]
fn each_rank_in_the_metrics_gets_two_questions_unless_a_window_is_chosen() {
    // without ranks, the first window holds 32 short questions
    for (keys, window) in [("", 40), ("engine.window = 3", 3)] {
        let engine = FakeEngine::start();
        engine.state().data_parallel_size = 20;
        engine.state().fault = Some(Box::new(|_| Some(Fault::Stall)));
        let workdir = workdir(&[&engine], keys, []);
        workdir.write("thinks.toml", WORDINGS);
        let served = Served { up: workdir.serve("--reward reward.toml"), workdir, keys: Default::default() };

        let _call = served.send(0, 0..50, TIMEOUT);
        wait_until("the window is full", TIMEOUT, || engine.state().open_calls == window);
    }
}

#[test]
fn a_stalled_question_goes_to_the_other_url_and_a_slow_one_is_reported() {
    let [stalled, slow] = [FakeEngine::start(), FakeEngine::start()];
    stalled.state().fault = Some(Box::new(|_| Some(Fault::Stall)));
    // half of the timeout counts as slow, and the other half is left for a busy machine
    slow.state().critique_time = Duration::from_millis(2010);
    let served = Served::start(&[&stalled, &slow], "engine.timeout = '4s'", 10_000);
    wait_until("both are ready", TIMEOUT, || served.status()["models"][0]["replicas_ready"] == 2);

    assert!(served.score(0..2).iter().all(|result| result["status"] == "ok"));
    let status = served.output("status");
    assert_contains(&status, "did not answer within 4s");
    assert_contains(&status, "is slow: a question took");
}

#[test]
fn the_limit_of_a_critique_is_reserved_and_a_caller_that_leaves_ends_its_calls() {
    let engine = FakeEngine::start();
    engine.state().fault = Some(Box::new(|_| Some(Fault::Stall)));
    let served = Served::start(&[&engine], "engine.window = 3", 1000);
    assert_contains(&served.send(0, 0..10, TIMEOUT).body().to_string(), "exceed the limit");

    let call = served.send(0, 0..8, TIMEOUT);
    wait_until("the window is full", TIMEOUT, || engine.state().open_calls == 3);
    drop(call);
    wait_until("the calls have ended", TIMEOUT, || engine.state().open_calls == 0);

    engine.state().fault = None;
    assert!(served.score(10..18).iter().all(|result| result["status"] == "ok"));
    assert_eq!(engine.state().written.len(), 8);
}

/// Lets two tenants ask 100 questions each, which all wait before the engine begins.
fn judge_for_two_tenants(critique_time: Duration) -> FakeEngine {
    let engine = FakeEngine::start();
    engine.state().critique_time = critique_time;
    let served = Served::start(&[&engine], "engine.window = 8", 1_000_000);

    let slots = engine.occupy_slots();
    let first = served.send(0, 100..200, TIMEOUT);
    wait_until("the first fills the window", TIMEOUT, || engine.state().open_calls >= 8);
    let second = served.send(1, 200..300, TIMEOUT);
    wait_until("both wait", TIMEOUT, || served.status()["models"][0]["conversations"] == 200);
    drop(slots);

    second.results();
    first.results();
    engine
}

#[test]
fn tenants_take_turns() {
    let engine = judge_for_two_tenants(Duration::from_millis(5));
    let state = engine.state();
    let of_second = state.written[60..120].iter().filter(|(word, _)| word.starts_with('2')).count();
    assert!((26..=34).contains(&of_second), "{of_second} of 60");
    assert_eq!(state.most_open_calls, 8);
    assert_eq!(state.salts.len(), 2);
}

mod slow {
    use super::*;

    #[test]
    fn faults_lose_nothing_invent_nothing_and_are_not_charged() {
        judge_under_faults(1000);
    }

    #[test]
    fn the_questions_of_a_url_that_hangs_move_long_before_their_timeout() {
        let [hung, healthy] = [FakeEngine::start(), FakeEngine::start()];
        let served = Served::start(&[&hung, &healthy], "", 10_000);
        wait_until("both are ready", TIMEOUT, || served.status()["models"][0]["replicas_ready"] == 2);

        hung.state().is_hung = true;
        assert!(served.score(0..8).iter().all(|result| result["status"] == "ok"));
        wait_until("it is taken out", TIMEOUT, || served.output("check").contains("judge/engine-0 is lost, hangs"));
    }
}

mod timed {
    use super::*;

    #[test]
    fn the_engine_stays_busy() {
        let engine = judge_for_two_tenants(Duration::from_millis(40));
        let state = engine.state();
        let busy: Duration = state.written.iter().map(|(_, time)| time.end - time.start).sum();
        let share = busy.div_duration_f64(state.written[199].1.end - state.written[0].1.start) / SLOTS as f64;
        eprintln!("the engine was busy for {share:.3} of the time");
        assert!(share >= 0.95);
    }
}

mod full_depth {
    use super::*;

    #[test]
    fn a_job_gives_up_an_engine_that_stays_down() {
        let mut engine = FakeEngine::start();
        engine.state().critique_time = TIMEOUT;
        let workdir = workdir(&[&engine], "", [json!({ "prompt": "a", "responses": ["1", "2"] })]);
        let job =
            thread::spawn(move || workdir.check("score --reward reward.toml --input rows.jsonl", 2, "start it again"));

        wait_until("the job has begun", TIMEOUT, || engine.state().open_calls == 2);
        engine.kill();
        job.join().unwrap();
    }

    #[test]
    fn ten_thousand_judgements_survive_faults() {
        judge_under_faults(10_000);
    }
}
