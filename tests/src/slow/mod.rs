//! Tests that take long or need large tools: training, evaluation, peak memory and the status page.

mod curate;
mod eval;
mod fit;
mod memory;
mod page;
mod stored_runs;
mod train;
mod trained;
mod trial;
