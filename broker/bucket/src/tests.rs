//! Tests against a temporary directory, and against a small server on loopback.

mod contract;
mod directory;
mod failures;
mod mock;
mod providers;
mod settings;
