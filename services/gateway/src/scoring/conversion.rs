//! Converts the inputs of a call on the tokenizer threads. All work on text takes this way, and so has the same limits:
//! an input that is too large fails alone, and a call fails as soon as its results together are too large.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use conversation::ItemError;
use dispatch::{DeadlineKind, LaneId, QueueKey};
use prompt::Encoder;

use super::ScoringService;
use super::caller::Caller;
use super::input::ScoreInput;
use super::size::{InputSize, ResultMeter};
use crate::large_calls;
use crate::problem::Problem;
use crate::tokenizers::{Converted, IsWanted, MEMORY_LIMIT};

/// The work that a call does for each of its inputs.
pub(super) trait Conversion: Send + Sync + 'static {
    type Output: Send + 'static;

    fn encoder(&self) -> &Encoder;

    /// Measures the work without doing it.
    fn size(&self, input: &ScoreInput) -> InputSize;

    /// Does the work, and adds the memory of the output to the meter.
    fn convert(
        &self,
        input: &ScoreInput,
        meter: &ResultMeter,
        is_wanted: IsWanted<'_>,
    ) -> Result<Self::Output, ItemError>;

    /// Returns the output for an input that has failed as a whole.
    fn refuse(&self, input: &ScoreInput, error: &ItemError) -> Self::Output;

    /// Fails if the inputs so far exceed a further limit of the call.
    fn check_call(&self) -> Result<(), Problem> {
        Ok(())
    }
}

/// A conversion with its inputs.
struct ConvertingCall<C> {
    conversion: C,
    inputs: Arc<[ScoreInput]>,
    /// The errors of the inputs that are refused by their size, by index.
    refusals: BTreeMap<usize, ItemError>,
    /// Memory of the outputs so far.
    result_bytes: AtomicUsize,
}

/// Size in bytes up to which token ids are handled on the calling thread. Passing them to another thread would take
/// longer.
const MAX_INLINE_BYTES: usize = 256 << 10;

// === impl ScoringService ===

impl ScoringService {
    /// Returns the output for each input, in order.
    pub(super) async fn convert<C: Conversion>(
        &self,
        caller: &Caller,
        lane: LaneId,
        conversion: C,
        inputs: Arc<[ScoreInput]>,
    ) -> Result<Vec<C::Output>, Problem> {
        let mut costs = Vec::with_capacity(inputs.len());
        let mut refusals = BTreeMap::new();
        let mut min_result_bytes = 0;
        let mut has_text = false;
        for (index, input) in inputs.iter().enumerate() {
            let mut size = conversion.size(input);
            if let Err(error) = size.check() {
                refusals.insert(index, error);
                size = InputSize::of_refusal(input.conversations);
            }
            min_result_bytes += size.min_result_bytes;
            check_results(min_result_bytes)?;
            has_text |= size.longest_text_bytes > 0;
            costs.push(size.cost(conversion.encoder()));
        }

        let bytes = costs.iter().map(|cost| cost.bytes).sum();
        let call = ConvertingCall { conversion, inputs, refusals, result_bytes: AtomicUsize::new(0) };
        if !has_text && bytes <= MAX_INLINE_BYTES {
            return (0..costs.len()).map(|index| Ok(call.convert(index, &|| true)?.value)).collect();
        }

        large_calls::report_size(bytes).await;
        // only the wait for scores is renewed
        let queue_key =
            QueueKey { tenant: caller.tenant.clone(), weight: caller.weight, lane, deadline: DeadlineKind::Fixed };
        self.tokenizers
            .run(queue_key, &costs, caller.deadline, move |index, is_wanted| call.convert(index, is_wanted))
            .await
    }
}

// === impl ConvertingCall ===

impl<C: Conversion> ConvertingCall<C> {
    fn convert(&self, index: usize, is_wanted: IsWanted<'_>) -> Result<Converted<C::Output>, Problem> {
        let input = &self.inputs[index];
        let meter = ResultMeter::default();
        let result = match self.refusals.get(&index) {
            Some(error) => Err(error.clone()),
            None => self.conversion.convert(input, &meter, is_wanted),
        };
        let converted = match result {
            Ok(value) => Converted { value, memory: meter.bytes() },
            Err(error) => Converted {
                value: self.conversion.refuse(input, &error),
                memory: InputSize::of_refusal(input.conversations).min_result_bytes,
            },
        };

        check_results(self.result_bytes.fetch_add(converted.memory, Ordering::Relaxed) + converted.memory)?;
        self.conversion.check_call()?;
        Ok(converted)
    }
}

/// Refuses a call whose results together take too much memory.
pub(super) fn check_results(bytes: usize) -> Result<(), Problem> {
    if bytes > MEMORY_LIMIT { Err(Problem::too_large(bytes)) } else { Ok(()) }
}
