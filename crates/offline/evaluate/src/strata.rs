//! Computes a benchmark's score from its subsets, with the confidence interval of each line.

use std::collections::BTreeMap;
use std::ops::Range;

use crate::benchmarks::Mean;
use crate::interval::wilson_interval;
use crate::prompts::{Prompt, PromptSums};
use crate::{Benchmark, Kind, ScoredComparison, TableLine};

/// The values of all lines of a table, by column.
type LineValues = Vec<Vec<f64>>;

/// The rows of a benchmark, by subset.
pub(crate) struct Strata {
    benchmark: Benchmark,
    subsets: Vec<Stratum>,
    sections: Vec<SectionStrata>,
}

/// The rows of a subset, with their values.
struct Stratum {
    name: String,
    rows: usize,
    ties: usize,
    /// Number of units: rows, or prompts whose rows are judged together.
    units: usize,
    /// For each unit, the number of the first row with its prompt, if other units have that prompt too.
    shared_prompts: Vec<Option<u64>>,
    /// The values of all units, one part after another. NaN is left out of a mean.
    parts: Vec<Vec<f64>>,
    /// The weights of the parts' means for each column. Without weights, the means are the columns.
    weights: Option<&'static [&'static [f64]]>,
}

/// A section that has rows.
struct SectionStrata {
    name: &'static str,
    weight: f64,
    /// The indices of its subsets, with their weights.
    subsets: Vec<(usize, f64)>,
}

/// The part of a table's line that does not depend on the scores.
#[derive(Clone)]
struct LineLabel {
    kind: Kind,
    name: String,
    rows: usize,
    ties: usize,
}

// === impl Strata ===

impl Strata {
    /// Groups the rows of a benchmark by subset.
    pub(crate) fn new<'a>(benchmark: &Benchmark, scored: impl Iterator<Item = &'a ScoredComparison>) -> Self {
        Self::group_by_subset(*benchmark, scored.map(|row| (row.subset.as_str(), row)))
    }

    /// Groups rows into two subsets of equal weight: those whose right responses are longer than the wrong ones, and
    /// those whose right responses are shorter. A model gains nothing here by preferring longer responses. `None`
    /// unless both have rows. The first item of `scored` has the lengths, the second the scores.
    pub(crate) fn by_length<'a>(
        benchmark: &Benchmark,
        scored: impl Iterator<Item = (&'a ScoredComparison, &'a ScoredComparison)>,
    ) -> Option<Self> {
        const LENGTHS: [&str; 2] = ["Right response shorter", "Right response longer"];
        let rows = scored.filter_map(|(lengths, row)| {
            let difference =
                lengths.longer_by().filter(|difference| *difference != 0.0 && benchmark.result(row).is_some())?;
            Some((LENGTHS[usize::from(difference > 0.0)], row))
        });

        let overall: &[_] = &[("Length-controlled", Mean::Sections)];
        let strata =
            Self::group_by_subset(Benchmark { sections: &[], overall, joint_subset: None, ..*benchmark }, rows);
        (strata.subsets.len() == LENGTHS.len()).then_some(strata)
    }

    /// Groups rows by the names of their subsets. Names that differ only in case or blanks are one, spelled as the first.
    fn group_by_subset<'a>(
        benchmark: Benchmark,
        scored: impl Iterator<Item = (&'a str, &'a ScoredComparison)>,
    ) -> Self {
        let mut rows: BTreeMap<String, Vec<&ScoredComparison>> = BTreeMap::new();
        let mut names = BTreeMap::new();
        for (subset, row) in scored {
            let name = subset.split_whitespace().collect::<Vec<_>>().join(" ");
            let name = names.entry(name.to_lowercase()).or_insert(name);
            rows.entry(name.clone()).or_default().push(row);
        }

        let known_names = benchmark.sections.iter().flat_map(|section| section.subsets).map(|(name, _)| *name);
        let known_subset = |name: &str| {
            let rows = rows.remove(names.get(&name.to_lowercase())?)?;
            Some(Stratum::new(&benchmark, name, &rows))
        };
        let mut subsets: Vec<_> = known_names.filter_map(known_subset).collect();
        subsets.extend(rows.iter().map(|(name, rows)| Stratum::new(&benchmark, name, rows)));

        let index_of = |name: &str| subsets.iter().position(|subset| subset.name == name);
        let sections = benchmark.sections.iter().map(|section| SectionStrata {
            name: section.name,
            weight: section.weight,
            subsets: section.subsets.iter().filter_map(|(name, weight)| Some((index_of(name)?, *weight))).collect(),
        });
        let sections = sections.filter(|section| !section.subsets.is_empty()).collect();
        Self { benchmark, subsets, sections }
    }

    /// Returns the lines of a table: the score, each section followed by its subsets, and subsets without a section.
    pub(crate) fn lines(&self) -> Vec<TableLine> {
        let samples = self.samples();
        let values = self.values();
        let labels = self.labels();
        let has_intervals = self.has_intervals();

        let line = |index: usize| {
            let LineLabel { kind, name, rows, ties } = labels[index].clone();
            let interval = has_intervals[index].then(|| wilson_interval(values[index][0], samples[index]));
            TableLine { kind, name, rows, ties, values: values[index].clone(), interval }
        };

        let first_section = self.benchmark.overall.len();
        let first_subset = first_section + self.sections.len();
        let in_sections = self.sections.iter().zip(first_section..).flat_map(|(section, index)| {
            std::iter::once(index).chain(section.subsets.iter().map(move |(subset, _)| first_subset + subset))
        });
        let subsets_in_sections: usize = self.sections.iter().map(|section| section.subsets.len()).sum();
        (0..first_section)
            .chain(in_sections)
            .chain(first_subset + subsets_in_sections..labels.len())
            .map(line)
            .collect()
    }

    /// Returns the label of each line.
    fn labels(&self) -> Vec<LineLabel> {
        let overall = self.benchmark.overall.iter().map(|(name, _)| LineLabel::new(Kind::Overall, name, &self.subsets));
        let sections = self.sections.iter().map(|section| {
            let subsets = section.subsets.iter().map(|(index, _)| &self.subsets[*index]);
            LineLabel::new(Kind::Section, section.name, subsets)
        });
        let subsets = self.subsets.iter().map(|subset| LineLabel::new(Kind::Subset, &subset.name, [subset]));
        overall.chain(sections).chain(subsets).collect()
    }

    /// Returns for each line if it has an interval. Single rows have none.
    fn has_intervals(&self) -> Vec<bool> {
        let subsets: Vec<bool> = self.subsets.iter().map(|subset| subset.units > 1).collect();
        let overall = self.benchmark.overall.iter().map(|_| subsets.contains(&true));
        let sections = self.sections.iter().map(|section| section.subsets.iter().any(|(index, _)| subsets[*index]));
        overall.chain(sections).chain(subsets.iter().copied()).collect()
    }

    /// Returns the values of all lines.
    pub(crate) fn values(&self) -> LineValues {
        let subsets = self.subsets.iter().map(Stratum::values);
        self.for_all_lines(subsets.collect(), |parts| mean(self.benchmark.columns.len(), parts))
    }

    /// Returns the effective number of independent samples of each line.
    fn samples(&self) -> Vec<f64> {
        self.by_prompt(self.units()).iter().map(PromptSums::samples).collect()
    }

    /// Returns the lead of each prompt over other strata of the same rows, weighted as the score is.
    pub(crate) fn lead_over(&self, other: &Self) -> PromptSums {
        let leads = self.units().zip(other.units()).map(|(first, second)| first - second);
        self.by_prompt(leads).swap_remove(0)
    }

    /// Returns the value of each unit in the first column.
    pub(crate) fn units(&self) -> impl Iterator<Item = f64> {
        self.subsets.iter().flat_map(Stratum::unit_values)
    }

    /// Sums a value of each unit by prompt, for all lines.
    fn by_prompt(&self, values: impl Iterator<Item = f64>) -> Vec<PromptSums> {
        let mut values = values.enumerate();
        let subsets = self.subsets.iter().map(|subset| {
            let units = subset.shared_prompts.iter().zip(values.by_ref());
            PromptSums::new(
                units.map(|(shared, (unit, value))| (shared.map_or(Prompt::Own(unit), Prompt::Shared), value)),
            )
        });
        self.for_all_lines(subsets.collect(), PromptSums::combine)
    }

    /// Computes a quantity for all lines from that of the subsets. `combine` gets the parts of a line with their weights.
    fn for_all_lines<T>(&self, subsets: Vec<T>, combine: impl Fn(&[(&T, f64)]) -> T) -> Vec<T> {
        let sections = self.sections.iter().map(|section| {
            let parts: Vec<_> = section.subsets.iter().map(|(index, weight)| (&subsets[*index], *weight)).collect();
            combine(&parts)
        });
        let sections: Vec<T> = sections.collect();

        let overall = self.benchmark.overall.iter().map(|(_, averaging)| {
            let parts: Vec<_> = match averaging {
                Mean::Sections if self.benchmark.sections.is_empty() => {
                    subsets.iter().map(|part| (part, 1.0)).collect()
                }
                Mean::Sections if !sections.is_empty() => {
                    sections.iter().zip(self.sections.iter().map(|section| section.weight)).collect()
                }
                // also if no row belongs to a section
                _ => subsets.iter().zip(self.subsets.iter().map(|subset| subset.rows as f64)).collect(),
            };
            combine(&parts)
        });
        let overall: Vec<T> = overall.collect();
        overall.into_iter().chain(sections).chain(subsets).collect()
    }
}

/// Returns the weighted mean of values, column by column.
fn mean(columns: usize, parts: &[(&Vec<f64>, f64)]) -> Vec<f64> {
    let mut sums = vec![0.0; columns];
    let mut total = 0.0;
    for (values, weight) in parts {
        sums.iter_mut().zip(*values).for_each(|(sum, value)| *sum += value * weight);
        total += weight;
    }
    sums.into_iter().map(|sum| if total > 0.0 { sum / total } else { 0.0 }).collect()
}

// === impl LineLabel ===

impl LineLabel {
    /// Creates the label of a line that covers these subsets.
    fn new<'a>(kind: Kind, name: &str, subsets: impl IntoIterator<Item = &'a Stratum>) -> Self {
        let mut label = Self { kind, name: name.to_owned(), rows: 0, ties: 0 };
        for subset in subsets {
            label.rows += subset.rows;
            label.ties += subset.ties;
        }
        label
    }
}

// === impl Stratum ===

impl Stratum {
    fn new(benchmark: &Benchmark, name: &str, rows: &[&ScoredComparison]) -> Self {
        let joint_subset =
            benchmark.joint_subset.as_ref().filter(|joint_subset| joint_subset.subset.eq_ignore_ascii_case(name));
        let units: Vec<Vec<Option<f64>>> = match joint_subset {
            Some(joint_subset) => (joint_subset.units)(rows),
            None => rows.iter().map(|row| (benchmark.judge)(row).into_iter().map(Some).collect()).collect(),
        };
        let weights = joint_subset.map(|joint| joint.weights);
        let ties = rows.iter().filter(|row| row.is_tied()).count();

        let values =
            |part: usize| units.iter().map(|unit| unit.get(part).copied().flatten().unwrap_or(f64::NAN)).collect();
        let parts = (0..units.first().map_or(0, Vec::len)).map(values).collect();
        let shared_prompts = (0..units.len()).map(|unit| rows.get(unit)?.prompt_of).collect();
        Self { name: name.to_owned(), rows: rows.len(), ties, units: units.len(), shared_prompts, parts, weights }
    }

    /// Returns the value of each unit in the first column.
    fn unit_values(&self) -> impl Iterator<Item = f64> {
        (0..self.units).map(|unit| self.value(0, unit..unit + 1))
    }

    /// Computes the values of the columns from all units.
    fn values(&self) -> Vec<f64> {
        let columns = self.weights.map_or(self.parts.len(), <[_]>::len);
        (0..columns).map(|column| self.value(column, 0..self.units)).collect()
    }

    /// Computes the value of a column from a range of units.
    fn value(&self, column: usize, units: Range<usize>) -> f64 {
        let mean = |values: &Vec<f64>| {
            let known = values[units.clone()].iter().filter(|value| !value.is_nan());
            let (sum, count) = known.fold((0.0, 0.0), |(sum, count), value| (sum + value, count + 1.0));
            if count > 0.0 { sum / count } else { 0.0 }
        };

        match self.weights {
            Some(columns) => self.parts.iter().zip(columns[column]).map(|(part, weight)| mean(part) * weight).sum(),
            None => mean(&self.parts[column]),
        }
    }
}
