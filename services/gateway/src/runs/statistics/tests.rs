//! Tests of groups, repeats, generations and curves, and of their limits.

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};

use flate2::read::GzDecoder;
use judge::Verdict;
use proto::shard::v1::{GatewayRecord, VanishedProcess};
use tokio::time::advance;

use super::curve::MAX_POINTS;
use super::means::MAX_NAMES;
use super::moments::BIN_COUNT;
use super::repeats::MAX_HASHES;
use super::totals::{MAX_GENERATIONS, RECENT_PERIOD};
use super::*;
use crate::runs::RunName;

/// Returns a response to a prompt that has 1,000 tokens for each of its number.
fn response(prompt: u32, length: u32, score: f32) -> ScoredResponse {
    let split = PromptSplit { prompt_hash: prompt.into(), response_characters: length as usize };
    let outline = Outline { conversation_hash: (u64::from(prompt) << 32) + u64::from(length), split: Some(split) };
    ScoredResponse { score, tokens: 1000 * prompt + length, truncated: false, outline }
}

fn call(generation: u64, responses: &[ScoredResponse]) -> CallScores {
    CallScores {
        responses: responses.to_vec(),
        unscored: 0,
        unscored_lengths: Vec::new(),
        verdicts: VerdictSummary::default(),
        parts: NamedMeans::default(),
        part_values: NamedMeans::default(),
        bounds: crate::runs::BoundSums::default(),
        checks: Vec::new(),
        generation,
        is_pinned: false,
        key_pin: None,
        received: Instant::now(),
    }
}

fn record(statistics: &ScoreStatistics, tenant: &str, call: CallScores) {
    record_in(statistics, &run(tenant), call);
}

fn record_in(statistics: &ScoreStatistics, run: &RunId, call: CallScores) {
    let owner = Owner { model: run.model.clone(), tenant: run.tenant.clone() };
    statistics.record(&TenantId::new(&run.tenant), &owner, run, call);
}

fn run(tenant: &str) -> RunId {
    RunId { model: "m".to_owned(), tenant: tenant.to_owned(), name: None, pin: String::new() }
}

/// Passes a gateway's share of the run on, as the registry does, and returns it.
fn share(from: &ScoreStatistics, to: &ScoreStatistics) -> EncodedShare {
    let encoded = from.encode(&run("lab"), false).unwrap();
    to.peers().shares.insert(encoded.id.clone(), StoredShare::decode(&encoded.head, &encoded.sealed).unwrap());
    encoded
}

fn empty_row(tenant: &str) -> v1::Usage {
    v1::Usage { tenant: tenant.to_owned(), model: "m".to_owned(), ..v1::Usage::default() }
}

fn usage(statistics: &ScoreStatistics, tenant: &str) -> v1::Usage {
    let mut rows = [empty_row(tenant)];
    statistics.fill_in(&mut rows, &ServedRewards::new());
    rows[0].clone()
}

fn curve(statistics: &ScoreStatistics) -> Vec<v1::ScoreSpread> {
    usage(statistics, "lab").curve.into_iter().map(|point| point.spread.unwrap()).collect()
}

fn scores_by_generation(spreads: &[v1::ScoreSpread]) -> Vec<(u64, u64)> {
    spreads.iter().map(|spread| (spread.generation, spread.scores)).collect()
}

#[test]
fn length_is_compared_within_groups() {
    let statistics = ScoreStatistics::default();
    let responses = [
        // the longest wins, although the responses are apart, and longer prompts have lower scores
        response(1, 5, 9.0),
        response(2, 5, 3.0),
        response(1, 9, 10.0),
        response(2, 9, 4.0),
        // it loses
        response(3, 9, 0.0),
        response(3, 5, 1.0),
        // no spread
        response(4, 1, 1.0),
        response(4, 2, 1.0),
        // no single longest one
        response(5, 3, 1.0),
        response(5, 3, 2.0),
        // a tie is no win
        response(6, 3, 1.0),
        response(6, 2, 1.0),
        response(6, 1, 0.0),
        // no group
        response(7, 2, 0.0),
    ];
    record(&statistics, "lab", call(1, &responses));

    let spread = usage(&statistics, "lab").lately.unwrap();
    assert_eq!((spread.groups, spread.without_spread), (6, Some(1.0 / 6.0)));
    assert_eq!((spread.groups_with_longest, spread.longest_wins), (4, Some(0.5)));
    assert_eq!((spread.longest_wins_by_chance, spread.mean_response_characters), (Some(0.375), Some(59.0 / 14.0)));
    assert!(spread.length_correlation < 0.0);
}

#[test]
fn conversations_without_a_known_prompt_form_no_group() {
    let statistics = ScoreStatistics::default();
    let unsplit = ScoredResponse { outline: Outline { conversation_hash: 1, split: None }, ..response(1, 1, 1.0) };
    record(&statistics, "lab", call(1, &[unsplit, unsplit]));

    let spread = usage(&statistics, "lab").lately.unwrap();
    assert_eq!((spread.groups, spread.mean_response_characters, spread.repeated), (0, None, Some(0.5)));
}

#[test]
fn repeats_are_of_one_tenant_and_model_and_old_ones_are_forgotten() {
    let mut seen = SeenResponses::default();
    let mut count = |tenant, model: &str, responses: &[ScoredResponse]| {
        seen.count_repeated(&TenantId::new(tenant), &RunId { model: model.to_owned(), ..run(tenant) }, responses)
    };
    let first = [response(1, 0, 0.0)];
    let repeats = [count("a", "m", &first), count("b", "m", &first), count("a", "n", &first), count("a", "m", &first)];
    assert_eq!(repeats, [0, 0, 0, 1]);

    let others: Vec<_> = (0..2 * MAX_HASHES as u32).map(|length| response(2, length, 0.0)).collect();
    assert_eq!(count("a", "m", &others[..MAX_HASHES]), 0);
    assert_eq!(count("a", "m", &first), 1);
    assert_eq!(count("a", "m", &others[MAX_HASHES..]), 0);
    assert_eq!(count("b", "m", &first), 0);
}

#[tokio::test(start_paused = true)]
async fn recent_figures_expire_and_a_long_pause_starts_a_new_curve() {
    let statistics = ScoreStatistics::default();
    let recent = || usage(&statistics, "lab").lately.unwrap();

    record(&statistics, "lab", call(1, &[response(1, 10, 1.0), response(1, 20, 3.0)]));
    assert_eq!((recent().mean, recent().deviation, recent().length_correlation), (2.0, 1.0, 1.0));
    assert_eq!((recent().histogram, recent().histogram_from), (vec![1, 0, 1], 1));

    advance(RECENT_PERIOD).await;
    assert_eq!(recent().scores, 2);
    advance(RECENT_PERIOD).await;
    assert_eq!((recent().scores, curve(&statistics).len()), (0, 1));

    // extreme scores fall into the outermost bins
    share(&statistics, &statistics);
    advance(MAX_RUN_PAUSE).await;
    record(&statistics, "lab", call(1, &[response(1, 1, -1e30), response(1, 2, 1e30), response(1, 3, 0.0)]));
    assert_eq!((recent().histogram.len(), recent().histogram_from), (BIN_COUNT, -64));
    assert_eq!(scores_by_generation(&curve(&statistics)), [(1, 3)]);
    assert_eq!(scores_by_generation(&usage(&statistics, "lab").generations), [(1, 5)]);
}

#[tokio::test(start_paused = true)]
async fn only_promotions_and_rollbacks_divide_the_run() {
    let statistics = ScoreStatistics::default();
    let responses = [response(1, 1, 1.0)];

    record(&statistics, "lab", call(1, &responses));
    let late = call(1, &responses);
    advance(Duration::from_secs(1)).await;
    record(&statistics, "lab", call(2, &responses));
    record(&statistics, "lab", late);
    record(&statistics, "lab", CallScores { is_pinned: true, ..call(3, &responses) });
    assert_eq!(scores_by_generation(&[usage(&statistics, "lab").lately.unwrap()]), [(2, 1)]);

    record(&statistics, "lab", call(1, &responses));
    assert_eq!(scores_by_generation(&curve(&statistics)), [(1, 2), (2, 1), (1, 1)]);
    assert_eq!(scores_by_generation(&usage(&statistics, "lab").generations), [(1, 3), (2, 1), (3, 1)]);
}

#[test]
fn a_long_run_keeps_all_scores_in_even_points_that_do_not_mix_generations() {
    let statistics = ScoreStatistics::default();
    for number in 0..30_000 {
        let generation = 1 + number / 10_000;
        record(&statistics, "lab", call(generation.into(), &[response(1, number, generation as f32)]));
    }

    let points = curve(&statistics);
    assert_eq!((points.len(), points.iter().map(|point| point.scores).sum()), (MAX_POINTS, 30_000_u64));
    assert!(points.iter().all(|point| point.mean == point.generation as f64));
    assert!(points.iter().all(|point| point.scores < 3 * 30_000 / MAX_POINTS as u64));
}

#[test]
fn many_promotions_and_tenants_take_bounded_memory() {
    let statistics = ScoreStatistics::default();
    for generation in 0..1000 {
        record(&statistics, "lab", call(generation, &[response(1, 1, 1.0)]));
    }
    let row = usage(&statistics, "lab");
    assert_eq!((row.curve.len(), row.generations.len()), (MAX_POINTS, MAX_GENERATIONS));

    let mut rows: Vec<_> = (0..MAX_HISTORIES).map(|number| empty_row(&number.to_string())).collect();
    for row in &rows {
        record(&statistics, &row.tenant, call(1, &[response(1, 1, 1.0)]));
    }
    statistics.fill_in(&mut rows, &ServedRewards::new());
    assert_eq!(statistics.histories.lock().len(), MAX_HISTORIES);
    assert_eq!(usage(&statistics, "lab").lately, None);
    assert_eq!(rows.iter().filter(|row| !row.curve.is_empty()).count(), MAX_REPORTED_CURVES);
}

#[tokio::test(start_paused = true)]
async fn the_histogram_fits_the_range_of_the_scores() {
    for (low, high) in [(0.47, 0.91), (-23.0, 14.0), (0.990, 0.999), (-3000.0, -200.0)] {
        let statistics = ScoreStatistics::default();
        let scores: Vec<f32> = (0..100).map(|step| low + (high - low) * step as f32 / 99.0).collect();
        let responses: Vec<_> = scores.iter().map(|score| response(1, 1, *score)).collect();
        record(&statistics, "lab", call(1, &responses[..10]));
        advance(RECENT_PERIOD).await;
        record(&statistics, "lab", call(1, &responses[10..]));

        let bins = statistics.figures(&run("lab")).histogram;
        let mut expected = vec![0; bins.counts.len()];
        for score in scores {
            expected[((f64::from(score) - bins.from) / bins.width) as usize] += 1;
        }
        assert_eq!(bins.counts, expected);
        assert!((24..=48).contains(&bins.counts.len()), "{bins:?}");
    }
}

#[test]
fn frequent_criteria_have_curves_even_without_scores() {
    let verdict = |name: &str, value| Verdict { name: name.to_owned(), value, label_mass: 0.25, ..Verdict::default() };
    let mut verdicts: Vec<_> = (0..100).map(|number| verdict(&number.to_string(), 0.0)).collect();
    verdicts.extend([verdict("polite", 0.5), verdict("polite", 1.0), verdict("", 0.0), verdict("", 0.0)]);

    let statistics = ScoreStatistics::default();
    let verdicts = VerdictSummary::new(verdicts.iter(), true);
    record(&statistics, "lab", CallScores { unscored: 2, verdicts, ..call(1, &[]) });

    let point = statistics.figures(&run("lab")).points.remove(0);
    assert_eq!((point.unscored, point.label_mass, point.criteria.len()), (2, Some(0.25), MAX_NAMES));
    assert_eq!((point.criteria.get("polite"), point.criteria.get("")), (Some(&0.75), None));
    assert_eq!(curve(&statistics), []);

    // names from rows are never stored
    let other = ScoreStatistics::default();
    share(&statistics, &other);
    let point = other.figures(&run("lab")).points.remove(0);
    assert_eq!((point.label_mass, point.criteria.len()), (Some(0.25), 0));
}

#[tokio::test(start_paused = true)]
async fn the_length_includes_a_response_that_comes_alone_and_gets_no_score() {
    let statistics = ScoreStatistics::default();
    record(&statistics, "lab", call(1, &[response(1, 10, 0.0)]));
    record(&statistics, "lab", CallScores { unscored: 1, unscored_lengths: vec![90], ..call(1, &[]) });

    let mut rows = [run("lab").into_row()];
    statistics.fill_in(&mut rows, &ServedRewards::default());
    let [row] = rows;
    for spread in [&row.run.unwrap().spread.unwrap(), &row.lately.unwrap(), &row.generations[0]] {
        assert_eq!((spread.scores, spread.mean_response_characters), (1, Some(50.0)));
    }
}

#[tokio::test(start_paused = true)]
async fn only_the_process_that_has_answered_a_run_can_have_its_samples() {
    let [answering, other] = [(); 2].map(|()| ScoreStatistics::default());
    answering.peers().own_process = "first".to_owned();
    record(&answering, "lab", call(1, &[response(1, 1, 0.0)]));
    share(&answering, &other);

    for (process, live_gateways) in [("first", 1), ("restarted", 0)] {
        other.peers().live_processes = [process.to_owned()].into();
        assert_eq!(other.figures(&run("lab")).live_gateways.len(), live_gateways);
    }
}

#[tokio::test(start_paused = true)]
async fn gateways_agree_on_a_run_and_seal_it_ever_more_rarely() {
    let gateways = [(); 2].map(|()| ScoreStatistics::default());
    let mut seals = Vec::new();
    for number in 0..4000 {
        advance(Duration::from_secs(1)).await;
        record(&gateways[usize::from(number % 3 == 0)], "lab", call(1, &[response(1, number, number as f32)]));
        if number % 20 == 19 {
            share(&gateways[1], &gateways[0]);
            let encoded = share(&gateways[0], &gateways[1]);
            assert!(encoded.head.len() < 2048 && encoded.sealed.len() < 16_384);
            seals.push(encoded.sealed);
        }
    }

    let [first, second] = gateways.each_ref().map(|gateway| usage(gateway, "lab").lately.unwrap());
    assert_eq!((first.scores, first.histogram), (second.scores, second.histogram));
    for gateway in &gateways {
        let whole = usage(gateway, "lab").run.unwrap().spread.unwrap();
        assert!(whole.scores == 4000 && (whole.mean - 1999.5).abs() < 1e-9, "{whole:?}");
        let points = curve(gateway);
        assert!((MAX_POINTS / 2..=MAX_POINTS).contains(&points.len()), "{}", points.len());
        assert!(points.windows(3).all(|three| three[0].mean < three[2].mean));
    }
    assert!(seals[100..].chunk_by(PartialEq::eq).count() <= 12);
}

#[tokio::test(start_paused = true)]
async fn a_promotion_of_the_reward_or_of_the_check_raises_no_alarm() {
    for (generation, check_generation, alarms) in [(1, 1, 1), (2, 1, 0), (1, 2, 0)] {
        let statistics = ScoreStatistics::default();
        for (generation, check_generation, reward) in [(1, 1, 0.0), (generation, check_generation, 1.0)] {
            for _ in 0..30 {
                advance(Duration::from_secs(1)).await;
                record(&statistics, "lab", call(generation, &[response(1, 1, reward); 8]));
                let mut check = CheckSums::new("right", check_generation);
                let group = check.count(&[(reward, Some(1.0 - reward)); 8], String::new);
                check.add_group(&group);
                statistics.record_check(&run("lab"), generation, check, statistics.now());
            }
        }
        assert_eq!(statistics.status(&run("lab"), None).warnings.len(), alarms, "{generation} {check_generation}");

        // a promotion also ends the warning of a run that has stopped, and a rollback brings it back
        for (reward, check, expected) in
            [(3, check_generation, 0), (generation, 3, 0), (generation, check_generation, alarms)]
        {
            let served = ServedGenerations { reward: Some(reward), checks: [("right".to_owned(), check)].into() };
            assert_eq!(statistics.status(&run("lab"), Some(&served)).warnings.len(), expected, "{served:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_run_that_ends_with_a_pinned_key_keeps_its_warning_after_a_promotion() {
    for (pinned_steps, warnings) in [(60, 1), (10, 0)] {
        let [statistics, reader] = [(); 2].map(|()| ScoreStatistics::default());
        for step in 0..60 {
            advance(Duration::from_secs(60)).await;
            let reward = f32::from(step >= 30);
            let key_pin = (step < pinned_steps).then(|| UsedPin { key: "trainer".to_owned(), generations: vec![1] });
            let mut check = CheckSums::new("right", 1);
            let group = check.count(&[(reward, Some(1.0 - reward)); 8], String::new);
            check.add_group(&group);
            let scores = call(1, &[response(1, 1, reward); 8]);
            record(&statistics, "lab", CallScores { key_pin, checks: vec![check], ..scores });
        }
        share(&statistics, &reader);
        advance(2 * MAX_RUN_PAUSE).await;

        let served = ServedGenerations { reward: Some(2), checks: [("right".to_owned(), 2)].into() };
        for gateway in [&statistics, &reader] {
            assert_eq!(gateway.status(&run("lab"), Some(&served)).warnings.len(), warnings, "{pinned_steps}");
        }
    }
}

/// Sends a step of single responses, each to any gateway. In a hacked step, the reward pays for failing the check.
fn send_singles(gateways: &[ScoreStatistics], step: u32, is_hacked: bool) {
    for (prompt, index) in (16 * step..16 * (step + 1)).flat_map(|prompt| (0..8).map(move |index| (prompt, index))) {
        let random = BuildHasherDefault::<DefaultHasher>::default().hash_one((prompt, index));
        let is_right = random % 10 < if is_hacked { 3 } else { 7 };
        let reward = f32::from(is_right != is_hacked);

        let gateway = &gateways[(random >> 32) as usize % gateways.len()];
        let scores = (reward, f32::from(is_right));
        let single = SingleResponse { prompt_hash: prompt.into(), scores, generations: [1, 1] };
        gateway.join_single(&run("lab"), "right", single);
        record(gateway, "lab", call(1, &[response(prompt, index, reward)]));
    }
}

#[tokio::test(start_paused = true)]
async fn several_gateways_date_a_hack_by_the_arrival_of_its_single_responses() {
    const STEP: Duration = Duration::from_secs(9);

    for count in [1, 2] {
        let gateways = Vec::from_iter((0..count).map(|_| ScoreStatistics::default()));
        let onset = gateways[0].now() + 40.0 * STEP.as_secs_f64();
        // this one knows the run only from the registry
        let reader = ScoreStatistics::default();
        for step in 0..90 {
            send_singles(&gateways, step, step >= 40);
            advance(STEP).await;
            if step % 3 == 2 {
                for gateway in &gateways {
                    share(gateway, &reader);
                }
            }
        }

        for gateway in [&gateways[0], &reader] {
            let since = gateway.status(&run("lab"), None).checks[0].divergence.unwrap().since;
            let steps_late = (since - onset) / STEP.as_secs_f64();
            assert!((-5.0..0.9).contains(&steps_late), "{count} gateways: {steps_late}");
        }
    }
}

#[test]
fn a_vanished_gateway_that_returns_and_shuts_down_is_not_learned_again() {
    let record =
        |name: &str, is_leaving| GatewayRecord { name: name.to_owned(), is_leaving, ..GatewayRecord::default() };
    let vanished = VanishedProcess { name: "a".to_owned(), minutes_left: 50, ..VanishedProcess::default() };
    let witness = GatewayRecord { vanished_gateways: vec![vanished], ..record("b", Some(false)) };

    let mut peers = PeerShares::default();
    peers.set_gateways([witness.clone()].into_iter(), None);
    assert_eq!(peers.vanished_gateways().len(), 1);

    peers.set_gateways([witness.clone(), record("a", Some(false))].into_iter(), None);
    peers.set_gateways([witness.clone()].into_iter(), Some(record("a", Some(true))));
    peers.set_gateways([witness].into_iter(), None);
    assert_eq!(peers.vanished_gateways().len(), 0);
}

#[test]
fn a_stored_share_opens_completely() {
    let head: serde_json::Value = include_str!("../../../../../tests/stored/run-head.json").parse().unwrap();
    let share = StoredShare::decode(&stored::encode(&head).unwrap(), &stored::encode(&head["tail"]).unwrap()).unwrap();
    assert_eq!((serde_json::json!(share.head), share.sealed.responses), (head, 2));
}

#[test]
fn the_stored_named_run_of_a_release_opens_completely() {
    let head = include_bytes!("../../../../../tests/stored/0.9.0/run-head.json.gz");
    let curve = include_bytes!("../../../../../tests/stored/0.9.0/run-curve.json.gz");
    let json = |bytes: &[u8]| -> serde_json::Value { serde_json::from_reader(GzDecoder::new(bytes)).unwrap() };

    let share = StoredShare::decode(head, curve).unwrap();
    assert_eq!(share.head.run.name, RunName::new("first"));
    assert_eq!(share.sealed.responses, 2);
    assert_eq!(json(&stored::encode(&share.head).unwrap()), json(head));
    assert_eq!(json(&stored::encode(&share.sealed).unwrap()), json(curve));
}

fn named(tenant: &str, name: &str) -> RunId {
    RunId { name: RunName::new(name), ..run(tenant) }
}

#[test]
fn runs_of_one_tenant_have_their_own_repeats_and_stored_shares() {
    let [statistics, reader] = [(); 2].map(|()| ScoreStatistics::default());
    let runs = [run("lab"), named("lab", "a"), named("lab", "b")];
    for (score, run) in [1.0, 2.0, 3.0].into_iter().zip(&runs) {
        record_in(&statistics, run, call(1, &[response(1, 1, score)]));
        let encoded = statistics.encode(run, false).unwrap();
        reader.peers().shares.insert(encoded.id, StoredShare::decode(&encoded.head, &encoded.sealed).unwrap());
    }

    let spreads = runs.map(|run| reader.status(&run, None).spread.unwrap());
    assert_eq!(spreads.map(|spread| (spread.mean, spread.repeated)), [1.0, 2.0, 3.0].map(|mean| (mean, Some(0.0))));
}

#[tokio::test(start_paused = true)]
async fn a_pinned_run_is_shared_and_comes_first_once_the_unpinned_one_is_idle() {
    let [statistics, reader] = [(); 2].map(|()| ScoreStatistics::default());
    let runs = ["", "generation 1", "generation 2"].map(|pin| RunId { pin: pin.to_owned(), ..run("lab") });
    for run in &runs {
        advance(Duration::from_secs(1)).await;
        record_in(&statistics, run, call(1, &[response(1, 1, 0.0)]));
        let encoded = statistics.encode(run, false).unwrap();
        reader.peers().shares.insert(encoded.id, StoredShare::decode(&encoded.head, &encoded.sealed).unwrap());
    }

    assert_eq!(reader.all_runs(), [0, 2, 1].map(|index| runs[index].clone()));
    advance(RUN_IDLE_TIMEOUT).await;
    assert_eq!(reader.all_runs(), [2, 1, 0].map(|index| runs[index].clone()));
}

#[tokio::test(start_paused = true)]
async fn names_push_out_only_ended_runs_and_those_of_the_tenant_with_the_most() {
    let statistics = ScoreStatistics::default();
    let score = async |run: &RunId| {
        record_in(&statistics, run, call(1, &[response(1, 1, 0.0)]));
        advance(Duration::from_secs(1)).await;
    };
    score(&named("gone", "ended")).await;
    advance(MAX_RUN_PAUSE).await;

    let quiet = [run("quiet"), named("quiet", "slow")];
    for run in &quiet {
        score(run).await;
    }
    for number in 0..2 * MAX_HISTORIES {
        score(&named(&format!("busy{}", number % 20), &number.to_string())).await;
    }

    let runs = statistics.all_runs();
    assert_eq!(runs.len(), MAX_HISTORIES + 1);
    assert!(quiet.iter().all(|run| runs.contains(run)) && !runs.contains(&named("gone", "ended")));
}

#[tokio::test(start_paused = true)]
async fn the_warning_of_too_many_names_ends_with_the_excess_and_returns_with_it() {
    let statistics = ScoreStatistics::default();
    let excess = RunId { name: Some(RunName::other()), ..run("lab") };
    for _ in 0..2 {
        record_in(&statistics, &excess, call(1, &[response(1, 1, 0.0)]));
        assert_eq!(statistics.status(&excess, None).warnings.len(), 1);

        advance(RUN_IDLE_TIMEOUT + Duration::from_secs(1)).await;
        assert_eq!(statistics.status(&excess, None).warnings.len(), 0);
    }
}
