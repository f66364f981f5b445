//! Tests of the choice of groups, and of the limits of their memory.

use tokio::time::advance;

use super::*;

const GROUP: GroupOffer = GroupOffer { join_key: None, has_unscored: false, bytes: 0, time: 0.0 };

fn run(tenant: &str) -> RunId {
    RunId { model: "m".to_owned(), tenant: tenant.to_owned(), name: None, pin: String::new() }
}

fn texts(store: &SampleStore, run: &RunId) -> Vec<String> {
    store.ids(run, 0.0).into_iter().map(|id| String::from_utf8(store.lines(run, id).concat()).unwrap()).collect()
}

#[test]
fn samples_cover_a_long_run_evenly_and_include_a_rare_failure() {
    let store = SampleStore::new(32 << 20);
    let lab = run("lab");
    let mut written = 0;
    for number in 0..40_000 {
        store.offer(&lab, GroupOffer { has_unscored: number == 31_234, time: f64::from(number), ..GROUP }, |_| {
            written += 1;
            number.to_string()
        });
    }

    let numbers: Vec<usize> = texts(&store, &lab).iter().map(|text| text.parse().unwrap()).collect();
    assert_eq!(numbers.len(), MAX_GROUPS + 1);
    assert!(numbers.is_sorted() && numbers.contains(&31_234));
    for quarter in 0..4 {
        // 256 are expected, with a deviation of 14
        let kept = numbers.iter().filter(|number| *number / 10_000 == quarter).count();
        assert!((160..352).contains(&kept), "{kept} in quarter {quarter}");
    }
    assert!(written < 6_000, "{written}");
}

#[tokio::test(start_paused = true)]
async fn the_largest_run_makes_room_unless_one_has_ended() {
    let store = SampleStore::new(MIN_MEMORY);
    let fill = |tenant, groups| (0..groups).for_each(|_| store.offer(&run(tenant), GROUP, |_| "x".repeat(768)));
    let kept = || ["small", "large", "new"].map(|tenant| store.ids(&run(tenant), 0.0).len());

    fill("small", 10);
    fill("large", 1000);
    assert_eq!(kept(), [10, 54, 0]);

    advance(MAX_RUN_PAUSE).await;
    fill("new", 1000);
    assert_eq!(kept(), [0, 0, 64]);
    fill("large", 5);
    assert_eq!(kept(), [0, 5, 59]);
}

#[test]
fn a_group_that_is_too_large_is_counted() {
    let store = SampleStore::new(MIN_MEMORY);
    store.offer(&run("lab"), GroupOffer { bytes: 9000, ..GROUP }, |_| panic!("it is written"));
    store.offer(&run("lab"), GROUP, |_| "x".repeat(9000));
    assert_eq!(store.counts(&run("lab")), SampleCounts { revision: 0, bytes: 0, too_large: 2 });
}

#[tokio::test(start_paused = true)]
async fn single_responses_to_one_prompt_are_joined_for_a_minute() {
    let store = SampleStore::new(MIN_MEMORY);
    let lab = run("lab");
    for (pause, prompt, text) in [(0, 1, "a"), (50, 2, "b"), (1, 1, "!"), (1, 1, "c"), (20, 2, "d"), (1, 1, "e")] {
        advance(Duration::from_secs(pause)).await;
        let offer = GroupOffer { join_key: Some(prompt), has_unscored: text == "!", ..GROUP };
        store.offer(&lab, offer, |_| text.to_owned());
    }
    assert_eq!(texts(&store, &lab), ["ac!", "bd", "e"]);
}

#[test]
fn many_names_win_a_tenant_no_more_memory() {
    let store = SampleStore::new(MIN_MEMORY);
    let fill = |run: &RunId| (0..100).for_each(|_| store.offer(run, GROUP, |_| "x".repeat(768)));

    fill(&run("quiet"));
    for name in 0..20 {
        fill(&RunId { name: crate::runs::RunName::new(&name.to_string()), ..run("busy") });
    }
    assert!((31..=33).contains(&store.ids(&run("quiet"), 0.0).len()));
}
