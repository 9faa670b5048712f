//! Tests the pure parts of the operator, without an API server: the objects that it builds, its
//! plans, and the status that it reports.

#![expect(
    clippy::unwrap_used,
    reason = "helpers of tests may panic as tests may"
)]

mod admissions;
mod budgets;
mod built_objects;
mod certificates;
mod chart_rights;
mod disk_verdicts;
mod foundings;
mod growths;
mod health;
mod hibernation;
mod histories;
mod holds;
mod listeners;
mod machines;
mod model;
mod networks;
mod orders;
mod outside;
mod overrides;
mod plans;
mod reason_list;
mod recoveries;
mod rejections;
mod repairs;
mod replacements;
mod restores;
mod rolls;
mod shards;
mod shrinks;
mod sizes;
mod stalls;
mod statuses;
mod storage_classes;
mod support;
mod token_tls;
mod validation;
mod volumes;
