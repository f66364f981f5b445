//! Neighbouring protocol versions are compatible.

use super::*;

fn versions(lowest: u32, highest: u32) -> Versions {
    Versions { lowest, highest }
}

#[test]
fn neighbouring_versions_understand_each_other() {
    assert_eq!(versions(1, 2).common(versions(2, 3)), Ok(2));
    assert_eq!(versions(2, 3).common(versions(1, 2)), Ok(2));
    assert_eq!(versions(1, 1).common(versions(1, 2)), Ok(1));

    let error = versions(1, 1).common(versions(2, 3)).unwrap_err().to_string();
    assert_eq!(error, "no common version of the inner protocol: 1 to 1 here, 2 to 3 there");

    for invalid in [versions(0, 0), versions(3, 1)] {
        assert!(versions(0, 1).common(invalid).is_err(), "{invalid:?}");
    }

    assert!(versions(1, 2).contains(2) && !versions(1, 2).contains(0) && !versions(1, 2).contains(3));
}

#[test]
fn releases_that_offer_versions_1_and_2_are_answered_with_version_2() {
    let released = versions(1, 2);
    assert_eq!(Versions::CURRENT.common(released), Ok(2));
    assert_eq!(released.common(Versions::CURRENT), Ok(2));
    assert!(Versions::CURRENT.common(versions(1, 1)).is_err());
}
