//! Tests that invalid recipes are refused before any work starts.

use super::*;

const SOURCE: &str = "[[sources]]\nname = 'a'\nform = 'magpie'\nfiles = ['a.jsonl']\n";

fn read(steps: &str) -> Result<Recipe, String> {
    let recipe: Recipe = toml::from_str(&format!("{SOURCE}{steps}")).map_err(|error| error.message().to_owned())?;
    recipe.check().map(|()| recipe)
}

#[test]
fn each_recipe_step_parses_to_one_action() {
    let recipe = read(
        "[[steps]]\nsources = ['a']\nselect.rest = 0.1\nselect.shares.Math = 0.3\n\
        [[steps]]\ndeduplicate = 'pair'\n\
        [[steps]]\ndecontaminate.against = ['b.jsonl']\n[[steps]]\nprefer.scores = 'c.jsonl'\n\
        [[steps]]\nbalance = { by = 'source', most = 9 }\n",
    );
    let recipe = recipe.unwrap();

    let names: Vec<_> = recipe.steps.iter().map(|step| step.action().unwrap().name()).collect();
    assert_eq!(names, ["select", "deduplicate", "decontaminate", "prefer", "balance"]);
    let StepAction::Decontaminate(Decontaminate { ngram: 7, covered: 0.0, .. }) = recipe.steps[2].action().unwrap()
    else {
        panic!("{:?}", recipe.steps[2]);
    };
    assert!(recipe.steps[0].applies_to("a") && !recipe.steps[0].applies_to("b") && recipe.steps[1].applies_to("b"));
}

#[test]
fn invalid_recipes_are_refused_with_the_location() {
    for (steps, problem) in [
        ("[[steps]]", "steps[0]: expected one of select, prefer, deduplicate, balance and decontaminate"),
        ("[[steps]]\ndeduplicate = 'pair'\nprefer.scores = 'a'", "steps[0]: expected one of"),
        ("[[steps]]\nsources = ['b']\ndeduplicate = 'pair'", "steps[0]: there is no source b"),
        ("[[steps]]\nselect = { rest = 0, offsets = { b = 1 } }", "steps[0]: there is no source b"),
        ("[[steps]]\nselect.rest = 1.5", "steps[0]: rest is 1.5, expected 0 to 1"),
        ("[[steps]]\nselect = { rest = 0, shares = { Math = -1 } }", "steps[0]: Math is -1, expected 0 to 1"),
        ("[[steps]]\ndecontaminate = { against = ['b'], ngram = 0 }", "steps[0]: ngram is 0"),
        ("[[steps]]\ndeduplicate = 'response'", "unknown variant `response`"),
        ("[[steps]]\nselect = { rest = 0, share = { Math = 0.3 } }", "unknown field `share`"),
        (SOURCE, "sources: a is listed twice"),
        ("[[sources]]\nname = 'b'\nform = 'magpie'\nfiles = []", "sources: b has no files"),
        ("[[sources]]\nname = 'b'\nform = 'magpies'\nfiles = []", "unknown variant `magpies`"),
    ] {
        let error = read(steps).unwrap_err();
        assert!(error.starts_with(problem), "{steps}: {error}");
    }
}
