//! The command line of Millrace: `serve`, and commands that call a cluster. It is a library so that
//! `kubectl millrace` can offer the same commands for a cluster that it finds in Kubernetes.

mod bind;
mod call;
mod change;
mod cli;
mod cluster_command;
mod connection;
mod connections;
mod consume;
mod declare;
mod delete;
mod describe;
mod exit;
mod export;
mod groups;
mod import;
mod input;
mod interrupt;
mod json;
mod list;
mod manage;
mod nodes;
mod output;
mod peek;
mod publish;
mod quotas;
mod read;
mod redrive;
mod request;
mod restore;
mod route;
mod serve;
mod stdout;
mod table;
mod target;
mod tell;
mod terminal;
mod topology;
mod trim;

pub use cli::main;
pub use cluster_command::{ClusterCommand, Endpoint, Port, Respondent};
pub use exit::{EXIT_CODES, Failure};
pub use list::{all as list_all, as_json as list_as_json};
pub use nodes::as_json as nodes_as_json;
pub use table::table;
pub use tell::line as tell;
