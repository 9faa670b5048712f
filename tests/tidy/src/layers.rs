//! Rules about the layers of `broker/cluster`. The compiler checks calls of methods, because each
//! folder has its own handle; these rules check paths, and the border to the fronts.

use crate::tree::{File, Tree};

const SOURCES: &str = "broker/cluster/src/";
/// The folders, the lowest first.
const LAYERS: [&str; 8] = [
    "base",
    "forward",
    "auth",
    "catalogue",
    "publish",
    "consume",
    "admin",
    "api",
];
const BOXED: &str = "#[crate::boxed]";

/// Paths that lead through the root of the crate, and not on to the same folder or a lower one.
/// Re-exports of the root count too, because they hide the folder.
#[must_use]
pub fn upward_paths(tree: &Tree) -> Vec<String> {
    let mut broken = Vec::new();
    for (inside, file) in sources(tree).filter(|(inside, _)| *inside != "lib.rs") {
        let path = &file.path;
        let Some(own) = layer(inside) else {
            broken.push(format!("{path}: is in none of the folders {LAYERS:?}"));
            continue;
        };
        let mut in_module = false;
        for (number, line) in (1..).zip(file.text.lines()) {
            let code = line.trim_start();
            if code.starts_with("//") || code == BOXED {
                continue;
            }
            let opens_module = line.ends_with('{') && line.split(' ').any(|word| word == "mod");
            in_module = opens_module || in_module && line != "}";
            let to_root = "super::".repeat(inside.split('/').count() + usize::from(in_module));
            let mut from_root = code
                .split("crate::")
                .skip(1)
                .chain(code.split(&to_root).skip(1));
            if from_root.any(|rest| layer(rest).is_none_or(|it| it > own)) {
                let allowed = LAYERS[..=own].join(", ");
                broken.push(format!("{path}:{number}: may only use {allowed}"));
            }
        }
    }
    broken
}

/// Public async functions that each calling crate would compile again: those that are not boxed,
/// and those that are generic over a type.
#[must_use]
pub fn unboxed_futures(tree: &Tree) -> Vec<String> {
    let mut broken = Vec::new();
    for (_, file) in sources(tree) {
        for (at, _) in file.text.match_indices("pub async fn ") {
            let (before, rest) = file.text.split_at(at);
            let signature = rest.split('{').next().unwrap_or_default();
            let name = signature.split('(').next().unwrap_or_default();
            let is_generic = signature.contains("impl ") || name.contains(char::is_uppercase);
            if is_generic || !before.trim_end().ends_with(BOXED) {
                let (path, number) = (&file.path, before.split('\n').count());
                broken.push(format!(
                    "{path}:{number}: needs {BOXED} and no type parameter"
                ));
            }
        }
    }
    broken
}

/// The sources of the crate, each with its path below `src`.
fn sources(tree: &Tree) -> impl Iterator<Item = (&str, &File)> {
    tree.sources()
        .filter_map(|file| Some((file.path.strip_prefix(SOURCES)?, file)))
}

/// Index of the folder with which the path of a file or an item begins.
fn layer(path: &str) -> Option<usize> {
    let first = path.split(['/', '.', ':', ';']).next()?;
    LAYERS.iter().position(|it| *it == first)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tree(inside: &str, text: &str) -> Tree {
        let (path, text) = (format!("{SOURCES}{inside}"), text.to_owned());
        Tree {
            files: vec![File { path, text }],
        }
    }

    #[test]
    fn every_way_to_a_higher_folder_is_found() {
        for (inside, text, found) in [
            ("auth/a.rs", "use crate::base::A;\nuse crate::auth::B;", 0),
            ("auth/a.rs", "use super::A; \n/// [`crate::Cluster`]", 0),
            ("auth.rs", "mod tests {\n    use super::*;\n}", 0),
            ("auth.rs", "mod a {\n}\nuse super::*;", 1),
            ("auth/a.rs", "crate::base::a(crate::admin::B)", 1),
            ("auth/a.rs", "use crate::Cluster;", 1),
            ("auth/a.rs", "use crate::{admin, base};", 1),
            ("auth/a.rs", "use super::super::admin::A;", 1),
            ("other.rs", "", 1),
        ] {
            assert_eq!(upward_paths(&tree(inside, text)).len(), found, "{text}");
        }
    }

    #[test]
    fn a_public_future_is_boxed_and_not_generic() {
        for (text, found) in [
            ("pub(crate) async fn a() {}", 0),
            ("#[crate::boxed]\npub async fn a<'a>(b: &'a B) {}", 0),
            ("pub async fn a() {}", 1),
            ("#[crate::boxed]\npub async fn a<B>(b: B) {}", 1),
            ("#[crate::boxed]\npub async fn a(\nb: impl B) {}", 1),
        ] {
            assert_eq!(unboxed_futures(&tree("a.rs", text)).len(), found, "{text}");
        }
    }
}
