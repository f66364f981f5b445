//! Tests that the seed determines the requests.

use clap::Parser as _;

use super::*;
use crate::commands::{Args, Command};

fn workload(flags: &str) -> Workload {
    let line = format!("assay bench --endpoint a:1 {flags}");
    let Command::Bench(args) = Args::try_parse_from(line.split_whitespace()).unwrap().command else {
        panic!("it is bench")
    };
    Workload::new(&args)
}

#[test]
fn the_same_seed_generates_the_same_calls() {
    let calls = |flags| {
        let mut workload = workload(flags);
        [(); 20].map(|()| workload.next_call())
    };
    assert_eq!(calls("--seed 7"), calls("--seed 7"));
    assert_ne!(calls("--seed 7"), calls("--seed 8"));
}

#[test]
fn token_ids_respect_the_length_range_and_vocabulary() {
    let mut workload = workload("--tokens 3..5 --vocab 2 --batch 100");
    let mut lengths = [0; 6];
    let mut id_counts = [0; 2];
    for item in workload.next_call() {
        let Some(Input::TokenIds(ids)) = item.input else { panic!("token ids were asked for") };
        lengths[ids.ids.len()] += 1;
        ids.ids.iter().for_each(|id| id_counts[*id as usize] += 1);
    }

    assert!(lengths[..3] == [0; 3] && lengths[3..].iter().all(|count| *count > 10), "{lengths:?}");
    assert!(id_counts.iter().all(|count| *count > 50), "{id_counts:?}");
    assert_eq!(workload.conversations_per_call(), 100);
}

#[test]
fn a_group_has_one_prompt() {
    let mut workload = workload("--group 4 --prompt-tokens 9 --tokens 6 --batch 2");
    assert_eq!(workload.conversations_per_call(), 8);
    for item in workload.next_call() {
        let Some(Input::Group(group)) = item.input else { panic!("groups were asked for") };
        let words = |text: &str| text.split(' ').count();
        let Some(Prompt::Messages(prompt)) = group.prompt else { panic!("a prompt has roles") };
        assert_eq!((prompt.messages.len(), words(&prompt.messages[0].content)), (1, 9));
        assert!(group.responses.len() == 4 && group.responses.iter().all(|response| words(response) == 6));
    }

    let text = &super::tests::workload("--text").next_call()[0];
    assert!(matches!(&text.input, Some(Input::Messages(turns)) if turns.messages.len() == 2));
}

#[test]
fn arrivals_are_a_poisson_process_at_the_given_rate() {
    let mut random = Rng::with_seed(1);
    let gaps: Vec<f64> = (0..20_000).map(|_| Workload::arrival_gap(&mut random, 50.0)).collect();
    let mean = gaps.iter().sum::<f64>() / gaps.len() as f64;
    assert!((mean * 50.0 - 1.0).abs() < 0.03, "{mean}");

    // Of exponentially distributed gaps, one in e is longer than the mean.
    let longer = gaps.iter().filter(|arrival_gap| **arrival_gap > 0.02).count() as f64 / gaps.len() as f64;
    assert!((longer - (-1.0_f64).exp()).abs() < 0.02, "{longer}");
    assert!(gaps.iter().all(|arrival_gap| arrival_gap.is_finite() && *arrival_gap >= 0.0));
}
