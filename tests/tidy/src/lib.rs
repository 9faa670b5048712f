//! Rules of the project that no compiler checks. Each rule is a function that returns its
//! violations; `tests/rules.rs` runs them for this clone.

mod chance;
mod commits;
mod dependencies;
mod edges;
mod layers;
mod layout;
mod links;
mod operator;
mod source;
mod targets;
mod tree;
mod words;

pub use chance::chance_and_time;
pub use commits::{long_subjects, unclear_subjects};
pub use dependencies::{dependencies, foreign_sources, refused_licences, several_versions};
pub use edges::{forbidden_edges, packages, serving_crates_of};
pub use layers::{unboxed_futures, upward_paths};
pub use layout::{foreign_entries, misplaced_modules, mutants_without_code, untested_examples};
pub use links::{broken_links, broken_released_links, missing_pages, unlisted_pages};
pub use operator::upward_operator_paths;
pub use source::{
    banned_words, control_characters, functions_too_long, lines_too_long, missing_headers,
    sources_too_long,
};
pub use targets::skipped_tests;
pub use tree::{File, Tree};
pub use words::unclear_words;
