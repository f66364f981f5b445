//! Compares this program with the answers that released programs have given. `tests/stored/README.md` describes their
//! files, and how to add a release or an intended difference.

mod identities;
mod released_clients;
mod rewards;
mod rollouts;
mod routes;
mod rows;
mod store;
