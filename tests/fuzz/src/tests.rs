//! Tests that mutations are reproducible, and that a panic is reported with its input.

use super::*;

#[test]
fn mutations_are_deterministic_and_varied() {
    // long enough that equal mutations are rare
    let corpus = [b"one file, ".repeat(20), b"and another, ".repeat(20)];
    let mutations: Vec<_> = (0..1000).map(|number| mutated(number, &corpus)).collect();

    assert!(mutations.iter().enumerate().all(|(number, bytes)| *bytes == mutated(number as u64, &corpus)));
    let distinct: std::collections::BTreeSet<_> = mutations.iter().collect();
    assert!(distinct.len() > 900, "{}", distinct.len());
}

#[test]
fn a_panic_reports_the_mutation_that_caused_it() {
    let target = |bytes: &[u8]| assert!(!bytes.contains(&b'7'), "a seven");

    let caught = catch_unwind(|| attempt("sevens", 3, b"6\n7", target)).unwrap_err();
    assert_eq!(caught.downcast_ref::<String>().unwrap(), "mutation 3 of sevens: b\"6\\n7\"");
    attempt("sevens", 4, b"8", target);
}
