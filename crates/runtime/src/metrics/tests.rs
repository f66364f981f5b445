//! Recorded metrics are rendered, with one recorder per process.

use super::{Error, Metric, MetricGroup, counter, gauge, histogram};
use crate::tests::metrics;

#[test]
fn counters_gauges_and_histograms_are_rendered() {
    let metrics = metrics();
    counter!("metrics_tests_total", "model" => "a").increment(2);
    gauge!("metrics_tests_depth").set(7.0);
    histogram!("metrics_tests_seconds").record(0.5);

    let text = metrics.render();
    assert!(text.contains("metrics_tests_total{model=\"a\"} 2\n"), "{text}");
    assert!(text.contains("# HELP metrics_tests_total Of these tests\n"), "{text}");
    assert!(text.contains("metrics_tests_depth 7\n"), "{text}");
    assert!(text.contains("metrics_tests_seconds_count 1\n"), "{text}");
}

#[test]
fn process_and_build_metrics_are_exported() {
    let text = metrics().render();
    assert!(text.contains(&format!("assay_build_info{{version=\"{}\"}} 1\n", env!("CARGO_PKG_VERSION"))), "{text}");
    let resident = text.lines().find_map(|line| line.strip_prefix("process_resident_memory_bytes "));
    assert!(resident.unwrap().parse::<f64>().unwrap() > 1e6, "{text}");
    for name in ["process_cpu_seconds_total", "process_open_fds", "process_max_fds", "process_start_time_seconds"] {
        assert!(text.contains(&format!("# HELP {name} ")), "{name} is not in\n{text}");
    }
}

#[test]
fn installing_again_returns_the_same_recorder() {
    let first = metrics();
    let second = metrics();
    counter!("metrics_tests_again_total").increment(1);
    for metrics in [first, second] {
        assert!(metrics.render().contains("metrics_tests_again_total 1\n"));
    }
}

#[test]
fn buckets_that_cannot_work_are_refused() {
    const INVALID_BOUNDS: [&[f64]; 4] = [&[], &[1.0, 1.0], &[2.0, 1.0], &[f64::NAN, 1.0]];
    for bounds in INVALID_BOUNDS {
        let error = super::builder(&[Metric::histogram("seconds", "", bounds)]).err().unwrap();
        assert!(matches!(&error, Error::Buckets { metric, .. } if metric == "seconds"), "{error}");
    }
}

#[test]
fn a_histogram_has_its_buckets() {
    let recorder = super::builder(&[Metric::histogram("seconds", "", &[0.1, 1.0])]).unwrap().build_recorder();
    let handle = recorder.handle();
    ::metrics::with_local_recorder(&recorder, || histogram!("seconds").record(0.5));
    let text = handle.render();
    for line in ["seconds_bucket{le=\"0.1\"} 0\n", "seconds_bucket{le=\"1\"} 1\n", "seconds_bucket{le=\"+Inf\"} 1\n"] {
        assert!(text.contains(line), "{text}");
    }
}

#[test]
fn groups_share_one_header_and_take_their_series_with_them() {
    const METRICS: &[Metric] = &[Metric::histogram("grouped_seconds", "Of groups", &[1.0])];
    let metrics = metrics();
    let record = |name: &'static str| {
        MetricGroup::record(name, || histogram!("grouped_seconds", "group" => name).record(0.5));
    };
    let [first, _second] = ["first", "second"].map(|name| MetricGroup::open(name, METRICS).unwrap());
    record("first");
    record("second");

    let text = metrics.render();
    let blocks: Vec<_> = text.split("\n\n").filter(|block| block.contains("grouped_seconds")).collect();
    let [block] = blocks[..] else { panic!("{text}") };
    assert!(block.starts_with("# HELP grouped_seconds Of groups\n# TYPE grouped_seconds histogram\n"), "{block}");
    assert_eq!(block.matches("le=\"1\"} 1\n").count(), 2, "{block}");

    drop(first);
    record("first");
    let text = metrics.render();
    assert!(!text.contains("group=\"first\"") && text.contains("group=\"second\""), "{text}");
}

#[test]
fn an_update_ends_the_gauges_that_it_leaves_out() {
    const METRICS: &[Metric] = &[Metric::gauge("present_things", "Of a set")];
    let metrics = metrics();
    let mut gauges = super::GaugeSet::new(METRICS);
    let mut series_of = |names: &[&'static str]| {
        gauges.update(|| names.iter().for_each(|name| super::gauge!("present_things", "name" => *name).set(1)));
        let text = metrics.render();
        text.lines().filter(|line| line.starts_with("present_things")).map(str::to_owned).collect::<Vec<_>>()
    };

    assert_eq!(series_of(&["a", "b"]).len(), 2);
    assert_eq!(series_of(&["b"]), ["present_things{name=\"b\"} 1"]);
    assert!(series_of(&[]).is_empty());
}
