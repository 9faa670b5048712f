//! The order of the operator's modules. Its page in the manual has the only list of them.

use crate::tree::Tree;

const SOURCES: &str = "operator/src/";
const PAGE: &str = "docs/internals/operator.md";
/// Files that are no module of the library, or that only tests compile.
const EXEMPT: [&str; 4] = ["lib.rs", "main.rs", "fakes", "brokers/processes.rs"];

/// Paths that lead from a module of the operator to one that comes later in the table.
#[must_use]
pub fn upward_operator_paths(tree: &Tree) -> Vec<String> {
    let order = order(tree);
    let rank = |path: &str| {
        let mut words = path
            .trim_start()
            .split(|it: char| !it.is_alphanumeric() && it != '_');
        words
            .next()
            .and_then(|word| order.iter().position(|it| *it == word))
    };
    let mut broken = Vec::new();
    for file in tree.sources() {
        let is_checked = |inside: &&str| {
            !inside.contains("/tests") && !EXEMPT.iter().any(|it| inside.starts_with(it))
        };
        let path = &file.path;
        let Some(inside) = path.strip_prefix(SOURCES).filter(is_checked) else {
            continue;
        };
        let Some(own) = rank(inside) else {
            broken.push(format!("{path}: its module is not in the table of {PAGE}"));
            continue;
        };
        let lines = file.text.lines().take_while(|it| *it != "mod tests {");
        let code: String = lines
            .filter(|it| !it.trim_start().starts_with("//"))
            .collect();
        let code = code.replace(&"super::".repeat(inside.split('/').count()), "crate::");
        for rest in code.split("crate::").skip(1) {
            let statement = rest.split(';').next().unwrap_or_default();
            let targets = match statement.strip_prefix('{') {
                Some(group) => group.split(',').filter(|it| it.trim() != "}").collect(),
                None => vec![statement],
            };
            let upward = targets
                .into_iter()
                .filter(|it| rank(it).is_none_or(|it| it > own));
            broken.extend(upward.map(|it| format!("{path}: may not use {it}; see {PAGE}")));
        }
    }
    broken
}

/// The names in the table of modules, the lowest first.
fn order(tree: &Tree) -> Vec<&str> {
    let page = tree.files.iter().filter(|file| file.path == PAGE);
    let rows = page.flat_map(|file| file.text.lines());
    let rows = rows.skip_while(|it| *it != "| layer | modules |");
    let rows = rows.take_while(|it| it.starts_with('|'));
    rows.flat_map(|row| row.split('`').skip(1).step_by(2))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tree::File;

    #[test]
    fn every_way_to_a_later_module_is_found() {
        let table = "| layer | modules |\n|---|---|\n| a | `low`, `own` |\n| b | `high` |\n";
        for (inside, text, found) in [
            ("own/a.rs", "use crate::{low, own};\nuse super::A;", 0),
            (
                "own.rs",
                "/// [`crate::high`]\nmod tests {\nuse crate::high;",
                0,
            ),
            ("own/tests.rs", "use crate::high;", 0),
            ("own.rs", "crate::low::a(crate::high::B)", 1),
            ("own.rs", "use crate::{\n    low,\n    high,\n};", 1),
            ("own/a.rs", "use super::super::high::A;", 1),
            ("other.rs", "", 1),
        ] {
            let files = [
                (PAGE.to_owned(), table),
                (format!("{SOURCES}{inside}"), text),
            ];
            let files = files
                .map(|(path, text)| File {
                    path,
                    text: text.to_owned(),
                })
                .into();
            assert_eq!(
                upward_operator_paths(&Tree { files }).len(),
                found,
                "{text}"
            );
        }
    }
}
