//! Tests the values of flags, and which flags can be combined.

use std::time::Duration;

use clap::error::ErrorKind;

use super::*;
use crate::args::{ScoringArgs, parse_duration, parse_tenant};

fn error_kind(arguments: &str) -> ErrorKind {
    Args::try_parse_from(arguments.split(' ')).unwrap_err().kind()
}

#[test]
fn durations_take_a_unit_or_default_to_seconds() {
    let millis = |text: &str| parse_duration(text).map(|duration| duration.as_millis());
    assert_eq!(["30", "30s", "0.5", "250ms", "2m"].map(millis), [30_000, 30_000, 500, 250, 120_000].map(Ok));
    for invalid in ["", "0", "0s", "-1", "nan", "1e300", "soon", "30 parsecs"] {
        assert!(parse_duration(invalid).is_err(), "{invalid}");
    }
    assert_eq!(error_kind("assay status --endpoint a:1 --watch 0.01"), ErrorKind::ValueValidation);
}

#[test]
fn a_tenant_fits_into_metadata() {
    assert!(parse_tenant("team-a").is_ok());
    for invalid in ["", "é", "a\nb", &"a".repeat(65)] {
        assert!(parse_tenant(invalid).is_err(), "{invalid}");
    }
}

#[test]
fn local_and_remote_scoring_flags_are_mutually_exclusive() {
    let conflict = ErrorKind::ArgumentConflict;
    for flag in ["--tensor-parallel 2", "--threads 2", "--max-batch-tokens 10", "--revision main"] {
        assert_eq!(error_kind(&format!("assay score --endpoint a:1 {flag}")), conflict, "{flag}");
    }
    let missing = ErrorKind::MissingRequiredArgument;
    for flag in ["--tenant a", "--timeout 1s", "--retry-for 1s", "--ca f", "--domain d"] {
        assert_eq!(error_kind(&format!("assay score --model m {flag}")), missing, "{flag}");
    }
    assert_eq!(error_kind("assay score"), missing);
    assert_eq!(error_kind("assay score --endpoint a:1 --key f"), missing);
    let parsed = Args::try_parse_from("assay score --endpoint a:1,https://b:2 --max-length 9".split(' ')).unwrap();
    let Command::Score(score) = parsed.command else { panic!("it is score") };
    let ScoringArgs { remote, model, .. } = score.scoring;
    assert_eq!((remote.gateways().endpoint.len(), model), (2, None));
    assert_eq!(remote.retry_for, Duration::from_secs(60));
}

#[test]
fn watch_takes_an_optional_interval() {
    let watch = |arguments: &str| match Args::try_parse_from(arguments.split(' ')).unwrap().command {
        Command::Status(status) => status.watch,
        _ => panic!("it is status"),
    };
    assert_eq!(watch("assay status --endpoint a:1"), None);
    assert_eq!(watch("assay status --endpoint a:1 --watch"), Some(Duration::from_secs(2)));
    assert_eq!(watch("assay status --endpoint a:1 --watch 0.5 --json"), Some(Duration::from_millis(500)));
}

/// Checks the lines that are laid out by hand: indented ones, and those of a paragraph with several.
fn check_width(text: Option<&clap::builder::StyledStr>, max_width: usize, too_wide: &mut Vec<String>) {
    let text = text.map(ToString::to_string).unwrap_or_default();
    let laid_out = text.split("\n\n").filter(|paragraph| paragraph.starts_with(' ') || paragraph.contains('\n'));
    too_wide.extend(laid_out.flat_map(str::lines).filter(|line| line.len() > max_width).map(str::to_owned));
}

#[test]
fn examples_and_tables_of_the_help_fit_into_100_columns() {
    let mut too_wide = Vec::new();
    let mut commands = vec![<Args as clap::CommandFactory>::command()];
    while let Some(command) = commands.pop() {
        check_width(command.get_long_about(), 100, &mut too_wide);
        // the help of a flag is indented by 10
        command.get_arguments().for_each(|argument| check_width(argument.get_long_help(), 90, &mut too_wide));
        commands.extend(command.get_subcommands().cloned());
    }
    assert!(too_wide.is_empty(), "{too_wide:#?}");
}

#[test]
fn every_command_is_in_a_group() {
    let help = command().render_help().to_string();
    for subcommand in command().get_subcommands().filter(|subcommand| !subcommand.is_hide_set()) {
        assert!(help.contains(&format!("\n  {subcommand} ")), "add {subcommand} to COMMAND_GROUPS");
    }
}

#[test]
fn every_summary_fits_a_screen() {
    let mut assay = command().term_width(100);
    assay.build();

    let mut commands = vec![assay];
    while let Some(mut command) = commands.pop() {
        let summary = command.render_help().to_string();
        assert!(summary.lines().count() <= 40, "move flags under a heading:\n{summary}");
        commands.extend(command.get_subcommands().cloned());
    }
}

#[test]
fn an_error_does_not_show_the_key_in_an_endpoint() {
    let error = Args::try_parse_from(["assay", "status", "--endpoint", "http://assay:ak_1_secret@a:1"]).unwrap_err();
    let text = tips::add_tip(error, &tree(), &[]).to_string();
    assert!(text.contains("@a:1") && text.contains("ASSAY_API_KEY") && !text.contains("secret"), "{text}");
}
