//! Tests that take long or need large tools: AMX instructions, training, evaluation, peak memory and the status page.

#[cfg(all(target_arch = "x86_64", target_os = "linux"))]
mod amx;
mod curate;
mod eval;
mod eval_own_pairs;
mod eval_samples;
mod exports;
mod fit;
#[cfg(target_os = "linux")]
mod memory;
mod output_locks;
#[cfg(target_os = "linux")]
mod page;
mod random_labels;
mod result_files;
mod stored_runs;
mod train;
mod trained;
mod training_reading;
#[cfg(target_os = "linux")]
mod trial;
