//! The files of each release in `tests/stored`.

use std::fs;
use std::path::PathBuf;

use glob::Pattern;
use tests::repo_root;

/// A release whose answers are stored.
pub(super) struct Release {
    /// The version, which also names its folder.
    pub(super) version: String,
}

/// An answer of a release that a later program does not give.
pub(super) struct Difference {
    /// The words that the patterns in `differences.txt` match.
    pub(super) name: String,
    pub(super) details: String,
}

pub(super) fn stored_path(file: &str) -> PathBuf {
    repo_root().join("tests/stored").join(file)
}

fn versions_and_commits() -> Vec<(String, String)> {
    let list = fs::read_to_string(stored_path("releases.txt")).unwrap();
    assert!(!list.is_empty());
    let pairs = list.lines().map(|line| line.split_once(' ').unwrap());
    pairs.map(|(version, commit)| (version.to_owned(), commit.to_owned())).collect()
}

// === impl Release ===

impl Release {
    /// Returns all releases, the oldest first.
    pub(super) fn all() -> Vec<Self> {
        versions_and_commits().into_iter().map(|(version, _)| Self { version }).collect()
    }

    /// Returns a release and all later ones.
    pub(super) fn since(version: &str) -> Vec<Self> {
        let mut releases = Self::all();
        releases.split_off(releases.iter().position(|release| release.version == version).unwrap())
    }

    pub(super) fn last() -> Self {
        Self::all().pop().unwrap()
    }

    /// Returns the release that the tested program is, if its answers are to be written instead of compared.
    #[expect(clippy::disallowed_methods, reason = "tests/stored/add-release.sh sets this variable")]
    pub(super) fn to_commit() -> Option<Self> {
        std::env::var("COMMIT_RELEASE").ok().map(|version| Self { version })
    }

    /// Returns the releases that have a file, the oldest first.
    pub(super) fn with_file(file: &str) -> Vec<Self> {
        let mut releases = Self::all();
        releases.retain(|release| stored_path(&release.version).join(file).exists());
        assert!(!releases.is_empty(), "no release has {file}");
        releases
    }

    pub(super) fn commit(&self) -> String {
        versions_and_commits().into_iter().find(|(version, _)| *version == self.version).unwrap().1
    }

    pub(super) fn read(&self, file: &str) -> String {
        fs::read_to_string(stored_path(&self.version).join(file)).unwrap()
    }

    pub(super) fn write(&self, file: &str, text: &str) {
        fs::write(stored_path(&self.version).join(file), text).unwrap();
    }

    /// Returns the differences in a subject that are not listed, and its listed ones that do not occur.
    pub(super) fn check_differences(&self, subject: &str, differences: &[Difference]) -> Vec<String> {
        let problems = check_list(&self.read("differences.txt"), subject, differences);
        problems.iter().map(|problem| format!("tests/stored/{}/differences.txt {problem}", self.version)).collect()
    }
}

fn check_list(list: &str, subject: &str, differences: &[Difference]) -> Vec<String> {
    let mut problems = Vec::new();
    let mut unlisted: Vec<_> = differences.iter().collect();
    for paragraph in list.split("\n\n") {
        for line in paragraph.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
            let (subjects, pattern) = line.split_once(' ').unwrap();
            if !subjects.split(',').any(|name| name == subject) {
                continue;
            }
            if !paragraph.trim_start().starts_with("# ") {
                problems.push(format!("has no reason above: {line}"));
            }

            let pattern = Pattern::new(pattern).unwrap();
            if !differences.iter().any(|difference| pattern.matches(&difference.name)) {
                problems.push(format!("lists what does not differ: {subject} {pattern}"));
            }
            unlisted.retain(|difference| !pattern.matches(&difference.name));
        }
    }

    problems.extend(unlisted.iter().map(|Difference { name, details }| format!("lacks: {subject} {name}\t{details}")));
    problems
}

#[test]
fn a_list_has_each_difference_with_a_reason_and_nothing_else() {
    let differences = [Difference { name: "end/a rest refused".to_owned(), details: String::new() }];
    let problems = |list| check_list(list, "gemma", &differences).len();

    assert_eq!(problems("# why\njudge,gemma end/* * refused\n"), 0);
    assert_eq!(problems("# why\njudge end/* * refused\n"), 1);
    assert_eq!(problems("# why\n\ngemma end/* * refused\n"), 1);
    assert_eq!(problems("# why\ngemma end/* * changed\n"), 2);
}
