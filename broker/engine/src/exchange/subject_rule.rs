//! The subjects of an exchange that some callers may use. The engine only stores these rules.

use alloc::string::String;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

/// Grants patterns of subjects to users and groups.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SubjectRule {
    /// Names of users; `*` in a name is any text.
    pub users: Vec<String>,
    /// Names of groups, likewise.
    pub groups: Vec<String>,
    /// Patterns of the subjects that they may publish to.
    pub publish: Vec<String>,
    /// Patterns of the subjects that they may receive.
    pub subscribe: Vec<String>,
}
