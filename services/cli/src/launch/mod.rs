//! A cluster that lives and ends with a job of a scheduler: every node runs `assay up --cluster FOLDER`.
//!
//! The scheduler places and restarts the nodes, and etcd is their registry. The folder only introduces them:
//!
//! | file | content |
//! |---|---|
//! | `job.json` | the secrets, and the first node that runs etcd. A copy of it lets a node without the folder join |
//! | `*.pem`, `keys.toml` | the same secrets, in the forms that TLS and gateways read |
//! | `models.json` | the weights and the settings that all nodes must have |
//! | `node-NAME.json` | the gateway of a node, rewritten while the node lives, or the error that has ended it |
//! | `etcd-N.json` | the node that has started etcd again for the Nth time |
//! | `etcd/`, `etcd.log` | etcd's own files |
//!
//! Locks often work only within a node of a shared file system, so every decision is a file that only one can create.

mod args;
mod etcd;
mod etcd_host;
mod failure;
mod folder;
mod job_file;
mod node;
mod obstacle;
mod presence;
mod registry;
mod roll;
mod slurm;
pub(crate) mod wait;

pub(crate) use self::args::ClusterArgs;
pub(crate) use self::failure::report_failure;
pub(crate) use self::node::Node;
pub(crate) use self::registry::registry_of_job;
