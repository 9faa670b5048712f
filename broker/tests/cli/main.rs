//! The binary as its users run it: processes, pipes and exit codes.
#![expect(
    clippy::unwrap_used,
    reason = "what fails here fails the test, also in its helpers"
)]

mod access;
mod audit;
mod check;
mod consume;
mod declare;
mod describe;
mod dev;
mod groups;
mod import;
mod live;
mod manage;
mod node;
mod overview;
mod ports;
mod publish;
mod request;
mod search;
mod serve;
mod topics;
mod ui;
mod usage;
