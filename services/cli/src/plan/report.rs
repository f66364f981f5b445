//! The answer of `assay plan`, as a table or as JSON, with the sources of its numbers.

use architecture::Config;
use serde::Serialize;

use super::capacity::{Basis, CUDA_OVERHEAD_GIB, ConversationShape, Layout, PlanDtype, PlanRequest, Speed, cheapest};
use crate::screen::{render_table, table};

/// The layouts for a load.
#[derive(Debug, Serialize)]
pub(super) struct PlanReport {
    model: String,
    /// Other models on the same GPUs.
    beside: Vec<String>,
    parameters: usize,
    #[serde(flatten)]
    request: PlanRequest,
    layouts: Vec<Layout>,
    /// The cheapest possible layout, if there is one.
    best: Option<Layout>,
    /// A layout with as many ranks, if each response of a group computes its prompt again. Absent without groups.
    #[serde(skip_serializing_if = "Option::is_none")]
    best_for_singles: Option<Layout>,
}

// === impl PlanReport ===

impl PlanReport {
    pub(super) fn new(
        model: String,
        beside: Vec<String>,
        config: &Config,
        request: PlanRequest,
        layouts: Vec<Layout>,
    ) -> Self {
        let best = cheapest(&layouts).cloned();
        Self { model, beside, parameters: config.parameters(), request, layouts, best, best_for_singles: None }
    }

    /// Takes the layouts for the same load without groups.
    pub(super) fn with_singles(self, layouts: &[Layout]) -> Self {
        let like_best =
            layouts.iter().find(|it| self.best.as_ref().is_some_and(|best| best.tensor_parallel == it.tensor_parallel));
        Self { best_for_singles: like_best.cloned(), ..self }
    }

    /// True if any layout is possible.
    pub(super) fn has_possible_layout(&self) -> bool {
        self.best.is_some()
    }

    /// Formats the report as text.
    pub(super) fn text(&self) -> String {
        let Self { model, beside, parameters, request, best, .. } = self;
        let billions = *parameters as f64 / 1e9;
        let gpu = request.gpu.name;
        let dtype = request.compute().dtype_name();
        let work = describe_work(&request.work);

        let choice = match best {
            Some(Layout { replicas, tensor_parallel, .. }) => {
                format!("cheapest: --tensor-parallel {tensor_parallel}, replicas: {replicas}")
            }
            None if self.layouts.iter().all(|layout| layout.longest_conversation < request.work.tokens()) => {
                "none of these holds such a conversation: use a larger --prefix-cache or --max-batch-tokens, or more \
                 memory"
                    .to_owned()
            }
            None => {
                let int8 = if request.dtype == PlanDtype::Int8 { "" } else { "--dtype int8, " };
                format!("none of these is possible: use larger GPUs, more GPUs, {int8}or a smaller --max-batch-tokens")
            }
        };
        let adapters = match request.adapter_count {
            0 => String::new(),
            count => format!(", with {count} adapters of rank {}", request.adapter_rank),
        };
        let others = if beside.is_empty() { String::new() } else { format!(", beside {}", beside.join(", ")) };

        format!(
            "{model}, {billions:.1} billion parameters, in {dtype} on {gpu}{adapters}{others}\n{work}, in steps of {}\n\n{}\n\
             {choice}\n{}\n{}",
            request.step_tokens,
            self.table(),
            self.best_for_singles.as_ref().map(describe_singles).unwrap_or_default(),
            self.sources()
        )
    }

    fn table(&self) -> String {
        let cost = if self.request.price.is_some() { "PRICE/1M TOKENS" } else { "GPU HOURS/1M TOKENS" };
        let header = [
            "REPLICAS", "RANKS", "GPUS", "GIB/GPU", "CACHE", "LONGEST", "TOKENS/S", "CONVERSATIONS/S", "BUSY", cost,
            "SPEED", "LACKS",
        ];
        let mut table = table(&header, &[0, 1, 2, 3, 4, 5, 6, 7, 8, 9]);
        for layout in &self.layouts {
            let cost = layout.price_per_million_tokens.unwrap_or(layout.gpu_hours_per_million_tokens);
            table.add_row([
                layout.replicas.to_string(),
                layout.tensor_parallel.to_string(),
                layout.gpus.to_string(),
                format!("{:.1}", layout.memory),
                format!("{:.1}", layout.prefix_cache_memory),
                layout.longest_conversation.to_string(),
                format!("{:.0}", layout.tokens_per_second),
                format!("{:.1}", layout.conversations_per_second),
                format!("{:.0}%", layout.busy * 100.0),
                format!("{cost:.4}"),
                layout.speed.label().to_owned(),
                layout.lacks.clone().unwrap_or_default(),
            ]);
        }
        render_table(&table)
    }

    /// Explains the source of each number.
    fn sources(&self) -> String {
        let memory = self.request.gpu.memory;
        let share = self.request.speed.share * 100.0;
        let speed = match self.request.speed.measured_with {
            Some(ranks) => {
                format!(
                    "measured with {ranks} ranks, {share:.0}% of what the datasheet allows; other layouts are scaled \
                     from it"
                )
            }
            None => {
                let is_known = Speed::is_known(&self.request.gpu, self.request.dtype);
                let basis = if is_known { "as on an H200" } else { "which nobody has measured" };
                format!(
                    "estimated, {share:.0}% of what the datasheet allows, {basis}; pass --bench to use a measurement"
                )
            }
        };

        format!(
            "GIB/GPU   as a shard allocates it; a GPU has {memory}, of which CUDA takes up to \
             {CUDA_OVERHEAD_GIB}\nCACHE     GiB/GPU for cached prefixes, beside that; LONGEST conversation, in tokens\n\
             TOKENS/S  {speed}\n"
        )
    }
}

fn describe_singles(layout: &Layout) -> String {
    let Layout { replicas, gpus, conversations_per_second, lacks, .. } = layout;
    let lacks = lacks.as_ref().map(|lacks| format!(", lacks: {lacks}")).unwrap_or_default();
    format!(
        "if responses come singly, as from verl, OpenRLHF and slime, and the cache no longer has their prompt:\n  \
         replicas: {replicas}, GPUs: {gpus}, conversations/s: {conversations_per_second:.1}{lacks}\n"
    )
}

fn describe_work(work: &ConversationShape) -> String {
    let ConversationShape { prompt_tokens, response_tokens, group } = work;
    if *group == 1 {
        return format!("conversations of {prompt_tokens} + {response_tokens} tokens");
    }

    let groups = format!("{group} responses of {response_tokens} tokens to a prompt of {prompt_tokens}");
    format!("{groups}, {:.0}% of all tokens computed", work.computed_share() * 100.0)
}

// === impl Basis ===

impl Basis {
    fn label(self) -> &'static str {
        match self {
            Self::Measured => "measured",
            Self::Scaled => "scaled",
            Self::Estimated => "estimated",
        }
    }
}
