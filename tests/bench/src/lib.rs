//! Measures the real binary on a real disk, through the public client. There is one scenario for
//! each published figure. Each prints a table and a line of JSON, together with the speed of the
//! disk before and after, because most figures depend on it.
//!
//! `figures` measures Millrace alone, `compare` compares it with other systems, and `costs` counts
//! its work. Some figures have an aim beside them, but missing it is not an error.

pub mod baseline;
pub mod broker;
pub mod cluster;
pub mod compare;
pub mod costs;
pub mod figures;
pub mod load;
pub mod options;
pub mod process;
pub mod report;
pub mod scrape;
