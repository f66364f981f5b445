//! Tests `assay calibrate` from pairs, from a gateway and from stored scores, and a calibration that becomes stale.

use std::fs;
use std::os::unix::fs::symlink;

use serde_json::json;

use crate::support::folder::ModelFolder;
use crate::support::http::post;
use crate::support::workdir::Workdir;

#[test]
fn all_sources_give_one_file_which_a_promotion_makes_stale() {
    let pair = |number: u32| {
        let right = if number.is_multiple_of(4) { [0, 1] } else { [1, 0] };
        json!({ "prompt": format!("{number}?"), "chosen": format!("It is {number}."), "rejected": "No.", "right": right })
    };
    let work = Workdir::with_rows((0..20).map(pair));
    let draft = "[parts.a]\nmodel = './model'\n[parts.b]\nmodel = 'other'\n[parts.c]\ncolumn = 'right'\n\
                 [parts.d]\ncolumn = 'absent'\nweight = 7\n[parts.e]\nlength = { free = 1, limit = 50 }\nweight = 0.25";
    work.write("draft.toml", draft);
    let calibrate = |flags: &str| {
        work.check(&format!("calibrate {flags} --reward draft.toml --output mix.toml"), 0, "no scores of d: it keeps");
        fs::read_to_string(work.path("mix.toml")).unwrap()
    };

    let expected = calibrate("rows.jsonl");
    assert!(
        ["weight = 7\n", "weight = 0.25\n", "offset = 0.5\n", "scale = 0.5\n"]
            .iter()
            .all(|line| expected.contains(line))
    );
    work.check("score --reward draft.toml --input rows.jsonl --output scores.csv", 1, "");
    assert_eq!(calibrate("--scores scores.csv"), expected);
    work.check("calibrate rows.jsonl --reward mix.toml --output draft.toml", 2, "is not from this command");

    work.write("longer.toml", &draft.replace("50", "60"));
    work.check("calibrate --scores scores.csv --reward longer.toml --output mix.toml", 2, "e was length(1, 50)");

    work.write("edited.toml", &format!("{expected}[checks.z]\ncolumn = 'z'"));
    work.check("calibrate rows.jsonl --reward draft.toml --output edited.toml", 2, "was edited");

    // paths still hold from another folder
    fs::create_dir(work.path("served")).unwrap();
    work.run("calibrate --scores scores.csv --reward draft.toml --output served/mix.toml");
    let server = work.serve("--reward draft.toml --reward served/mix.toml");
    let endpoint = format!("--endpoint {}", server.url());
    assert_eq!(calibrate(&format!("rows.jsonl {endpoint}")), expected);

    let row = json!({ "items": [{ "prompt": "p", "response": "r", "right": 1, "absent": 0 }] });
    let before = post(&server.endpoint, "/assay/v1/score?model=mix", &row).1;
    let retrained = ModelFolder::copy_golden("qwen2").flip_unsampled_bit();
    work.run(&format!("models load {} --model other {endpoint}", retrained.path_str()));
    work.run(&format!("models promote 2 --model other {endpoint}"));
    let after = post(&server.endpoint, "/assay/v1/score?model=mix", &row).1;

    let warning = "the calibration of mix is stale: its part b has";
    assert!(before.get("warnings").is_none() && after["warnings"][0].to_string().contains(warning), "{after}");
    let [old, new] = [&before, &after].map(|response| &response["items"][0]["results"][0]);
    assert!(new["generation"] == 2 && old["fingerprint"] != new["fingerprint"]);
    work.check(&format!("status {endpoint}"), 0, warning);

    work.write("one.jsonl", &row["items"][0].to_string());
    let log = work.run("score --reward mix.toml --dtype int16 --input one.jsonl");
    assert_eq!(log.matches(warning).count(), 1, "{log}");
}

#[test]
fn the_ranges_of_metametrics_are_measured_from_plain_columns() {
    let row = |number: i32| {
        let wrong = [0, 10];
        json!({ "skywork-8b": [number, -3], "internlm2-7b": wrong, "internlm2-1_8b": wrong, "grm-llama3": wrong, "grm-gemma": wrong })
    };
    let work = Workdir::with_rows((0..10).map(row).chain([json!({ "skywork-8b": [99, 0] })]));
    work.write("published.toml", include_str!("../../../demo/metametrics.toml"));

    let line = "calibrate --scores rows.jsonl --reward published.toml --output mix.toml";
    work.check(line, 1, "too few pairs to tell whether the combination beats skywork-8b alone: +0.0 points");
    let printed = work.check(&format!("{line} --ranges"), 1, "The combination is worse than skywork-8b alone");
    assert!(printed.contains("rows.jsonl:11: response 1 has no score of the part grm-gemma"), "{printed}");
    let written = fs::read_to_string(work.path("mix.toml")).unwrap();
    assert!(["offset = -3.0", "scale = 12.0", "weight = 0.5482172828914557"].iter().all(|line| written.contains(line)));
}

#[test]
fn stored_scores_are_read_with_the_columns_of_their_manifest() {
    let row = |number| json!({ "q": format!("{number}?"), "good": ["a", "b"], "bad": ["c"], "right": [1, 1, 0] });
    let work = Workdir::with_rows((0..10).map(row));
    work.write("draft.toml", "[parts.a]\nmodel = 'model'\n[parts.b]\ncolumn = 'right'");
    let columns = "--column prompt=q --column chosen=good --column rejected=bad";
    work.run(&format!("score --reward draft.toml --input rows.jsonl --output scored.jsonl --with-input {columns}"));

    let expected = work.run(&format!("calibrate rows.jsonl {columns} --reward draft.toml --output mix.toml"));
    assert_eq!(work.run("calibrate --scores scored.jsonl --reward draft.toml --output mix.toml"), expected);
}

#[test]
fn a_part_that_has_changed_is_refused_at_a_server_and_in_stored_scores() {
    let pair = |number| json!({ "prompt": format!("{number}?"), "chosen": "a", "rejected": "b", "right": [1, 0] });
    let work = Workdir::with_rows((0..10).map(pair));
    let draft = "[parts.a]\nmodel = 'model'\nmax_length = 500\n[parts.b]\ncolumn = 'right'\n\
                 [parts.c]\nmodel = 'judge'\njudge = 'brief.toml'";
    fs::create_dir(work.path("run")).unwrap();
    symlink(work.path("model"), work.path("run/latest")).unwrap();
    symlink(work.path("other"), work.path("run/model")).unwrap();
    for criterion in ["brief", "kind"] {
        work.write(
            &format!("{criterion}.toml"),
            &format!("extends = 'default'\nmin_mass = 0\ncriteria = ['{criterion}']"),
        );
    }
    work.write("draft.toml", draft);
    let server = work.serve("--reward draft.toml");
    work.run("score --reward draft.toml --input rows.jsonl --output scores.jsonl");

    for (old, new, status, expected) in [
        ("right", "format", 2, "the part b was column(right), and is column(format)"),
        ("'model'", "'other'", 2, "model of the part a was model, and is other"),
        ("'model'", "'run/latest'", 0, "Wrote"),
        ("'model'", "'run/model'", 0, "the scores of the part a have another fingerprint"),
        ("'model'", "'/elsewhere/model'", 0, "Wrote"),
        ("'model'", "'model'\nadapter = 'lab/lora'", 2, "adapter of the part a was unset, and is lora"),
        ("brief", "kind", 2, "judge of the part c was "),
        ("500", "400", 2, "max_length of the part a was 500, and is 400"),
        ("max_length = 500", "", 2, "max_length of the part a was 500, and is unset"),
        ("[parts.a]", "reasoning = 'drop'\n[parts.a]", 2, "reasoning of the part a was keep, and is drop"),
        ("[parts.a]", "missing = -9\nreasoning = 'keep'\n[parts.a]\nweight = 3", 0, "Wrote"),
    ] {
        work.write("draft.toml", &draft.replace(old, new));
        for source in [format!("rows.jsonl --endpoint {}", server.url()), "--scores scores.jsonl".to_owned()] {
            work.check(&format!("calibrate {source} --reward draft.toml --output mix.toml"), status, expected);
        }
    }
}

#[test]
fn an_option_that_only_a_flag_sets_gets_a_warning() {
    let pair = |number| json!({ "prompt": format!("{number}?"), "chosen": "a", "rejected": "b", "right": [1, 0] });
    let work = Workdir::with_rows((0..10).map(pair));
    let parts = "parts.a.model = 'model'\nparts.b.column = 'right'";
    let line = "calibrate rows.jsonl --reward draft.toml --output mix.toml --max-length 500 --reasoning drop";

    work.write("draft.toml", parts);
    work.check(line, 0, "computed with max_length 500 and reasoning drop, which");
    work.write("draft.toml", &format!("max_length = 500\nreasoning = 'drop'\n{parts}"));
    assert!(!work.run(line).contains("WARN"));
}

#[test]
fn the_written_file_keeps_comments_and_order_through_a_second_calibration() {
    let work = Workdir::with_rows((0..10).map(|number| json!({ "z": [number + 1, 0], "a": [1, 0] })));
    work.write(
        "draft.toml",
        "# ours\n[parts]\nz.model = 'model'\n# why\nz.weight = 1 # a guess\na = { column = 'right' }\n",
    );
    let [first, second] = ["draft", "mix"].map(|source| {
        work.run(&format!("calibrate --scores rows.jsonl --reward {source}.toml --output mix.toml"));
        fs::read_to_string(work.path("mix.toml")).unwrap()
    });

    assert!(first.contains("# ours\n[parts]\nz.model = 'model'\n# why\nz.weight = "), "{first}");
    assert!(first.contains(" # a guess\n") && first.contains("scale = 0.5"), "{first}");
    assert_eq!(second, first);
}
