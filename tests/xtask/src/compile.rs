//! Compiles all test programs. Clippy is the compiler of the workspace's own packages, so this one
//! build is also their lint.

use std::collections::BTreeSet;

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;

use crate::house::{House, output, succeed};
use crate::progress;

/// Builds the tests of all packages, and the binaries that they run.
///
/// # Errors
/// When something does not build, or there are warnings. The build has printed them.
pub(crate) fn without_warnings(house: &House) -> Result<()> {
    let arguments = ["test", "--workspace", "--no-run"];
    let quiet = progress::quiet_in_logs();
    succeed(house.cargo_with_lints(arguments).args(quiet))?;
    // Cargo repeats the warnings of packages that it does not build again.
    let mut again = house.cargo_with_lints(arguments);
    let told = output(again.args(["--quiet", "--message-format=json"]))?;
    // Several targets can have the same warning.
    let mut warnings = BTreeSet::new();
    for line in told.lines().filter(|line| line.starts_with('{')) {
        let message: Value = serde_json::from_str(line).context("cargo wrote something else")?;
        warnings.extend(warning(&message));
    }
    let first = warnings.first().map_or("", String::as_str);
    ensure!(warnings.is_empty(), "{} warnings\n{first}", warnings.len());
    Ok(())
}

/// The text of a message of cargo, if it is a warning. A summary of warnings has no code.
fn warning(message: &Value) -> Option<String> {
    let diagnostic = &message["message"];
    let is_warning = diagnostic["level"] == "warning" && !diagnostic["code"].is_null();
    let text = diagnostic["rendered"].as_str()?;
    is_warning.then(|| text.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warnings_are_told_from_their_summary() {
        let message = |code: Value| {
            let diagnostic = serde_json::json!({
                "level": "warning", "code": code, "rendered": "warning: unused import",
            });
            serde_json::json!({ "reason": "compiler-message", "message": diagnostic })
        };
        let lint = message(serde_json::json!({ "code": "unused_imports" }));
        assert_eq!(warning(&lint).as_deref(), Some("warning: unused import"));
        assert_eq!(warning(&message(Value::Null)), None);
        assert_eq!(warning(&serde_json::json!({ "reason": "x" })), None);
    }
}
