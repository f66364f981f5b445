//! Tests the head of a language model on devices: with the kernels on the CPU, and behind the fake driver.

use std::sync::Arc;

use assembly::OpenModel;
use collective::Solo;
use model::{Compute, Device, Dtype, Model};
use protocol::{LabelLogits, MAX_LABELS};
use tests::golden;

use super::fake::Machine;
use crate::support::assay::golden_rows;
use crate::support::language_head::{
    LANGUAGE_MODEL, LabeledSequence, answer, bits, case_folder, check_answers, expected_logits, open_for_labels,
    questions, read_rows, step,
};
use crate::support::replica::{self, LocalReplica};

/// More than the tokens of the golden conversations that one step computes.
const STEP_TOKENS: usize = 1200;

fn compute(device: Device, dtype: Dtype) -> Compute {
    Compute { device, dtype, step_tokens: STEP_TOKENS, ..Compute::default() }
}

fn load(model: &OpenModel, computes: Vec<Compute>) -> LocalReplica {
    replica::load_from(model.main.config.clone(), model.weights(), 2, computes)
}

fn on_host(model: &OpenModel, dtype: Dtype, ranks: usize) -> LocalReplica {
    load(model, vec![compute(Device::HostKernels, dtype); ranks])
}

#[test]
fn logits_in_f32_match_hugging_face_on_any_number_of_ranks() {
    let model = open_for_labels(&golden(LANGUAGE_MODEL));
    let rows = &golden_rows(LANGUAGE_MODEL)[4..];
    for ranks in [1, 2, 4] {
        let answers = answer(&on_host(&model, Dtype::F32, ranks), &questions(rows));
        check_answers(&format!("{ranks} ranks"), &answers, rows.iter().map(expected_logits));
    }
}

/// The cases have tied heads and caps.
#[test]
fn every_architecture_has_the_logits_of_hugging_face() {
    for (case, ranks) in read_rows("labels.json").iter().zip([1, 2, 4].into_iter().cycle()) {
        let expected = &case["answers"][0];
        let question = LabeledSequence::new(&golden_rows(case["base"].as_str().unwrap())[0], expected);

        let folder = case_folder(case);
        let answers = answer(&on_host(&open_for_labels(folder.path()), Dtype::F32, ranks), &[question]);
        check_answers(case["name"].as_str().unwrap(), &answers, [expected_logits(expected)]);
    }
}

#[test]
fn gpus_have_the_bits_of_the_host_kernels_and_do_not_round_logits_to_bf16() {
    Machine::with_gpus(4).run(|| {
        let model = open_for_labels(&golden(LANGUAGE_MODEL));
        let rows = &golden_rows(LANGUAGE_MODEL)[4..6];

        for ranks in [1, 2, 4] {
            let gpus = (0..ranks).map(|gpu| compute(Device::Cuda(gpu), Dtype::Bf16)).collect();
            let answers = answer(&load(&model, gpus), &questions(rows));
            assert_eq!(bits(&answers), bits(&answer(&on_host(&model, Dtype::Bf16, ranks), &questions(rows))));

            for (outputs, expected) in answers.iter().zip(rows.iter().map(expected_logits)) {
                let mass = LabelLogits::new(outputs, expected.logits.len()).mass();
                assert!((mass - expected.mass()).abs() < 0.03, "{ranks} ranks: {mass}, not {}", expected.mass());
                assert_ne!(outputs.score.to_bits(), Dtype::Bf16.round(outputs.score).to_bits());
            }
        }
    });
}

#[test]
fn an_answer_has_the_same_bits_alone_and_in_a_step() {
    let model = open_for_labels(&golden(LANGUAGE_MODEL));
    let mut questions = questions(&golden_rows(LANGUAGE_MODEL)[4..6]);
    // one row with other labels: the most, a repeated one, and none
    for labels in [(0..MAX_LABELS as u32).map(|label| 776 - 12 * label).collect(), vec![5, 5], Vec::new()] {
        questions.push(LabeledSequence { labels: labels.into(), ..questions[0].clone() });
    }
    // more rows than one launch takes
    questions
        .extend((0..300).map(|token| LabeledSequence { ids: [token].into(), labels: [776 - token, token].into() }));

    for (dtype, ranks) in [(Dtype::F32, 1), (Dtype::Bf16, 2), (Dtype::F16, 4)] {
        let replica = on_host(&model, dtype, ranks);
        let together = answer(&replica, &questions);
        for index in [0, 2, 3, 4, 5, 70, 260, 304] {
            let alone = answer(&replica, &questions[index..=index]);
            assert_eq!(bits(&alone), bits(&together[index..=index]), "{dtype}, question {index}");
        }
    }
}

/// The fake driver reports copies outside of an allocation.
#[test]
fn a_step_holds_the_most_labels_for_each_of_its_tokens() {
    const TOKENS: u32 = 70;
    Machine::with_gpus(1).run(|| {
        let opened = open_for_labels(&golden(LANGUAGE_MODEL));
        let compute = Compute { step_tokens: TOKENS as usize, ..compute(Device::Cuda(0), Dtype::Bf16) };
        let (model, _) = Model::load(&opened.main.config, &opened.weights(), Arc::new(Solo), &compute).unwrap();

        let question = |token| LabeledSequence { ids: [token].into(), labels: (token..).take(MAX_LABELS).collect() };
        let questions: Vec<_> = (0..TOKENS).map(question).collect();
        let last_alone = model.forward(&step(&[question(TOKENS - 1)])).unwrap();
        assert_eq!(model.forward(&step(&questions)).unwrap().select(&[questions.len() - 1]), last_alone);

        // duplicates share their tokens
        let duplicates = vec![LabeledSequence { ids: (0..TOKENS).collect(), ..question(0) }; questions.len() + 1];
        let error = model.forward(&step(&duplicates)).unwrap_err().to_string();
        assert!(error.contains("4544 labels exceeds the maximum of 4480"), "{error}");
    });
}
