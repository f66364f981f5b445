//! The helpers that tests of several modules share.
#![cfg_attr(not(all(feature = "cuda", target_os = "linux")), allow(dead_code, reason = "some tests are left out"))]

pub(crate) mod adapters;
pub(crate) mod assay;
pub(crate) mod authority;
pub(crate) mod broken_model;
pub(crate) mod browser;
pub(crate) mod child_server;
pub(crate) mod fake_engine;
pub(crate) mod fake_gateway;
pub(crate) mod features;
pub(crate) mod folder;
pub(crate) mod golden;
pub(crate) mod heads;
pub(crate) mod http;
pub(crate) mod hub;
pub(crate) mod invalid_rows;
pub(crate) mod language_head;
pub(crate) mod long_conversations;
pub(crate) mod pairs;
pub(crate) mod prefix_pool;
#[cfg(target_os = "linux")]
pub(crate) mod process;
pub(crate) mod replica;
pub(crate) mod tools;
pub(crate) mod up;
pub(crate) mod workdir;
pub(crate) mod worker;
