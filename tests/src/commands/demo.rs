//! Runs the script of `make demo-cluster`: real processes with etcd, of which one rank is killed.

use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};

use tests::repo_root;

use crate::support::assay::binary;

/// Returns the command of the demo, which keeps its files in `folder`.
fn demo(folder: &Path) -> Command {
    let mut command = Command::new("bash");
    command.arg("scripts/demo-cluster.sh").arg(binary()).arg("demo/word-problems");
    command.current_dir(repo_root()).env("TMPDIR", folder).stderr(Stdio::inherit());
    command
}

fn signal(name: &str, pid: &str) -> bool {
    Command::new("kill").args([name, pid]).stderr(Stdio::null()).status().unwrap().success()
}

#[track_caller]
fn assert_nothing_is_left(printed: &str, folder: &Path) {
    let processes: Vec<_> = printed.lines().filter_map(|line| line.split_once(" pid ")).collect();
    assert_eq!(processes.len(), 6, "etcd, a gateway and four shards: {printed}");
    for (name, pid) in processes {
        assert!(!signal("-0", pid), "{name} still runs");
    }
    assert_eq!(folder.read_dir().unwrap().count(), 0);
}

#[test]
fn a_killed_rank_loses_no_score_and_changes_no_bit() {
    check_killed_rank("");
}

mod slow {
    #[test]
    fn a_killed_rank_loses_no_score_and_changes_no_bit_in_bf16() {
        super::check_killed_rank("bf16");
    }
}

fn check_killed_rank(dtype: &str) {
    let folder = tempfile::tempdir().unwrap();
    let output = demo(folder.path()).env("DTYPE", dtype).output().unwrap();
    let printed = String::from_utf8(output.stdout).unwrap();

    assert!(output.status.success(), "{printed}");
    assert!(printed.contains("kill -9") && !printed.contains("too short to interrupt"), "{printed}");
    assert!(printed.ends_with("All 600 rows arrived, and every score has the same bits.\n"), "{printed}");
    assert_nothing_is_left(&printed, folder.path());
}

#[test]
fn an_interrupted_demo_leaves_nothing_behind() {
    let folder = tempfile::tempdir().unwrap();
    let mut child = demo(folder.path()).stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines().map(Result::unwrap);
    let printed: Vec<_> = lines.by_ref().take_while(|line| !line.starts_with("==> Score")).collect();

    // not SIGINT, which a shell ignores if the tests run in the background; both have the same trap
    assert!(signal("-TERM", &child.id().to_string()));
    assert_eq!(child.wait().unwrap().code(), Some(130));
    assert_nothing_is_left(&printed.join("\n"), folder.path());
}
