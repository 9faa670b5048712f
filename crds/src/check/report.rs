//! The report of a check: each problem with its line, resource and field.

use std::collections::HashSet;
use std::fmt;

use serde_json::Value;

use super::violation::Violation;
use crate::documents::Document;

/// The result of checking a text.
#[derive(Clone, Debug, Default)]
pub struct Report {
    /// The valid resources with defaults and namespace filled in, as the API server would store
    /// them. Of several with the same name, only the last is kept.
    pub objects: Vec<Value>,
    /// Reasons for which the API server would refuse the text.
    pub errors: Vec<Problem>,
    /// Probable mistakes that the API server would accept, such as problems that another resource,
    /// created later, can solve.
    pub warnings: Vec<Problem>,
    /// The part of `warnings` that only the text shows, and not the resources made of it.
    pub text_warnings: Vec<Problem>,
}

/// An error or warning about one place in the text.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Problem {
    /// Line in the text, counted from 1.
    pub line: u64,
    /// Kind and name of the resource; empty if it has neither.
    pub object: String,
    /// Path of the field, as the API server prints it; empty if the problem is not about a single
    /// field.
    pub field: String,
    /// Describes the problem for the user.
    pub message: String,
}

impl Report {
    /// Whether the API server would accept every document.
    #[must_use]
    pub fn is_accepted(&self) -> bool {
        self.errors.is_empty()
    }

    /// The report for a text that cannot be parsed as YAML.
    pub(crate) fn unreadable(line: u64, message: String) -> Self {
        let problem = Problem {
            line,
            object: String::new(),
            field: String::new(),
            message,
        };
        Self {
            errors: vec![problem],
            ..Self::default()
        }
    }

    /// Adds the errors of a document. Errors with the same field and message are added once.
    pub(crate) fn refuse(&mut self, document: &Document, violations: Vec<Violation>) {
        let mut seen = HashSet::new();
        let problems = violations.into_iter().map(|v| Problem::new(document, v));
        let problems = problems.filter(|problem| seen.insert(problem.clone()));
        self.errors.extend(problems);
    }
}

impl Problem {
    pub(super) fn new(document: &Document, violation: Violation) -> Self {
        Self {
            line: document.line_of(&violation.at),
            object: name_of(&document.value),
            field: violation.at.to_string(),
            message: violation.message,
        }
    }
}

/// Kind and name, such as `Queue orders`; empty if the resource has neither.
fn name_of(object: &Value) -> String {
    let kind = object["kind"].as_str();
    let name = object["metadata"]["name"].as_str();
    let words: Vec<&str> = kind.into_iter().chain(name).collect();
    words.join(" ")
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "line {}", self.line)?;
        for part in [&self.object, &self.field, &self.message] {
            if !part.is_empty() {
                write!(f, ": {part}")?;
            }
        }
        Ok(())
    }
}

/// Prints the errors, one on each line.
impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (i, problem) in self.errors.iter().enumerate() {
            let separator = if i == 0 { "" } else { "\n" };
            write!(f, "{separator}{problem}")?;
        }
        Ok(())
    }
}

impl std::error::Error for Report {}
