//! What operators see and do: health, search, redrives, backups and autoscaling.

pub(crate) mod autoscale;
pub(crate) mod backups;
pub(crate) mod describe;
pub(crate) mod health;
pub(crate) mod manage;
pub(crate) mod overview;
pub(crate) mod redrive;
pub(crate) mod route_test;
pub(crate) mod search;
