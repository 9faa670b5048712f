//! Tests a whole node on loopback with the generated clients: what each call does and refuses, and
//! that neither clients nor invalid data nor restarts lose messages.
#![expect(
    clippy::unwrap_used,
    reason = "what fails here fails the test, also in its helpers"
)]

mod access;
mod access_accounts;
mod access_bounds;
mod access_declare;
mod access_namespaces;
mod admin;
mod amqp;
mod answers;
mod backups;
mod calls;
mod client_certificates;
mod connections;
mod consume;
mod control;
mod declare;
mod elsewhere;
mod encryption;
mod entrances;
mod errors;
mod exchanges;
mod failure_policy;
mod garbage;
mod group_stream;
mod kafka;
mod leader_wait;
mod lifecycle;
mod line_front;
mod listeners;
mod login;
mod memory_budget;
mod metrics;
mod mqtt;
mod native_live;
mod ordered_producers;
mod other_protocol;
mod overview;
mod overview_rights;
mod publish;
mod publish_stream;
mod quotas;
mod rabbithttp;
mod readiness;
mod receive;
mod redrive;
mod repeating;
mod requests;
mod restoring;
mod route_test;
mod routed_dead_letters;
mod scaler;
mod search;
mod shared_streams;
mod shared_subscriptions;
mod sqs;
mod sqs_habits;
mod sqs_keys;
mod sqs_login;
mod sqs_queues;
mod strangers;
mod stream;
mod subject_rights;
mod support;
mod tag_rights;
mod topics;
mod topology_file;
mod traffic;
mod ui;
mod usage;
mod verdicts;
mod waiting;
mod watching;
