//! The way in which a client reads rows.

use conversation::ReadOptions;

/// Returns the options with which the client's gateway would read rows.
pub(crate) fn read_options(client: &client::Client) -> ReadOptions {
    let mut options = client.reward_options().messages.reading();
    options.keeps_responses_whole |= client.model().compares_responses;
    options
}
