//! Tests gateways, workers and clients together, without etcd.

mod canary;
mod content;
mod engine;
mod known_answers;
mod long_conversations;
mod prefix_pool;
mod prefix_routing;
mod reused_tokens;
mod tenants;
mod worker;
