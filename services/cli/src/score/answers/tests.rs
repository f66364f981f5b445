//! Tests the format of output lines.

use proptest::prelude::*;
use records::RowLocation;

use super::*;

fn scored(score: f32, tokens: u32, truncated: bool) -> Result<Score, ItemFailure> {
    let truncated_from = truncated.then_some(99);
    let (outputs, fingerprint) = (Vec::new(), "f".to_owned());
    Ok(Score {
        score,
        steps: Vec::new(),
        score_name: String::new(),
        named_outputs: Vec::new(),
        outputs,
        tokens,
        truncated_from,
        computed_tokens: 1,
        generation: 1,
        fingerprint,
    })
}

fn line(number: u64, id: Option<&str>) -> InputRow {
    let id = id.map(|id| RawValue::from_string(id.to_owned()).unwrap());
    InputRow { place: RowLocation { file: "input.jsonl".into(), number }, position: 0, id, items: Vec::new() }
}

fn answers() -> ResultWriter<Vec<u8>> {
    ResultWriter::new(Vec::new(), None)
}

#[test]
fn a_line_has_score_tokens_status_and_error_of_each_conversation() {
    let mut answers = answers();
    let too_long = ItemFailure { problem: "9 tokens are too many".to_owned(), status: Status::TooLong, tokens: 9 };
    let late = ItemFailure { problem: "too late".to_owned(), status: Status::DeadlineExceeded, tokens: 5 };
    let outcomes =
        [scored(0.1, 3, false), Err(too_long), scored(-0.25, 4, true), Err(ItemFailure::new("bad")), Err(late)];
    answers.write(line(17, Some(r#"{"a": 1.50}"#)), &outcomes).unwrap();
    let expected = concat!(
        r#"{"id":{"a": 1.50},"scores":[0.1,null,-0.25,null,null],"tokens":[3,9,4,0,5],"#,
        r#""status":["ok","too_long","truncated","invalid","deadline_exceeded"],"#,
        r#""errors":[null,"input.jsonl:17: 9 tokens are too many",null,"input.jsonl:17: bad","#,
        r#""input.jsonl:17: too late"]}"#,
        "\n"
    );
    assert_eq!(std::str::from_utf8(&answers.output).unwrap(), expected);
    assert_eq!(answers.first_failure(), Some("input.jsonl:17: 9 tokens are too many"));
}

#[test]
fn absent_ids_and_errors_are_omitted() {
    let mut answers = answers();
    answers.write(line(1, None), &[scored(1.0, 2, false)]).unwrap();
    assert_eq!(answers.output, b"{\"scores\":[1.0],\"tokens\":[2],\"status\":[\"ok\"]}\n");
    assert_eq!(answers.first_failure(), None);
}

#[test]
fn features_replace_scores_in_the_output() {
    let mut answers = answers().with_features(true);
    let features = scored(0.5, 2, false).map(|score| Score { outputs: vec![0.5, -1.25], ..score });
    answers.write(line(1, None), &[features, Err(ItemFailure::new("bad"))]).unwrap();
    let expected = concat!(
        r#"{"features":[[0.5,-1.25],null],"tokens":[2,0],"status":["ok","invalid"],"errors":[null,"input.jsonl:1: bad"]}"#,
        "\n"
    );
    assert_eq!(std::str::from_utf8(&answers.output).unwrap(), expected);
}

#[test]
fn an_output_that_is_full_is_an_error() {
    struct Full;
    impl Write for Full {
        fn write(&mut self, _: &[u8]) -> io::Result<usize> {
            Err(io::Error::other("the disk is full"))
        }
        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }
    let mut answers = ResultWriter::new(Full, None);
    let failed = answers.write(line(1, None), &[Err(ItemFailure::new("bad"))]);
    assert_eq!(failed.unwrap_err().to_string(), "the disk is full");
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn a_score_is_written_to_the_last_bit(bits in any::<u32>()) {
        let score = f32::from_bits(bits);
        prop_assume!(score.is_finite());
        let mut answers = answers();
        answers.write(line(1, None), &[scored(score, 1, false)]).unwrap();
        let text = std::str::from_utf8(&answers.output).unwrap();
        let printed = text.strip_prefix("{\"scores\":[").and_then(|text| text.split(']').next()).unwrap();
        prop_assert_eq!(printed.parse::<f32>().unwrap().to_bits(), bits);
    }
}
