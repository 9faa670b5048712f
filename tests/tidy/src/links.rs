//! Checks the links between pages of the documentation, and from sources to pages.

use std::collections::BTreeSet;

use crate::tree::{File, Tree};

const INDEX: &str = "docs/README.md";

/// Links of Markdown pages to files or headings that do not exist.
#[must_use]
pub fn broken_links(tree: &Tree) -> Vec<String> {
    let pages = tree.files.iter().filter(|file| is_page(&file.path));
    let links = pages.flat_map(|page| targets(page).map(move |target| (page, target)));
    let broken = links.filter(|(page, target)| !leads_somewhere(tree, &page.path, target));
    broken
        .map(|(page, target)| format!("{}: {target}", page.path))
        .collect()
}

/// Pages below `docs/` that a comment names and that do not exist.
#[must_use]
pub fn missing_pages(tree: &Tree) -> Vec<String> {
    let mut missing = Vec::new();
    for file in tree.files.iter().filter(|file| !is_page(&file.path)) {
        let comments = file.text.lines().filter(|line| is_comment(line));
        for part in comments.flat_map(|line| line.split("docs/").skip(1)) {
            let end = part.find(|c: char| !c.is_ascii_alphanumeric() && !"-_./".contains(c));
            let name = part.get(..end.unwrap_or(part.len())).unwrap_or_default();
            let path = format!("docs/{}", name.trim_end_matches('.'));
            if is_page(&path) && !exists(tree, &path) {
                missing.push(format!("{}: {path}", file.path));
            }
        }
    }
    missing
}

/// Links that released versions print and that lead to no file or heading. They start at the top
/// of the clone.
#[must_use]
pub fn broken_released_links(tree: &Tree, released: &[&str]) -> Vec<String> {
    let broken = released.iter().filter(|it| !leads_somewhere(tree, "", it));
    broken.map(ToString::to_string).collect()
}

/// Pages below `docs/` that the index does not link to. A page that a released version names may
/// be left out if it forwards: it has links, and they all lead to one page.
#[must_use]
pub fn unlisted_pages(tree: &Tree, released: &[&str]) -> Vec<String> {
    let index = tree.files.iter().find(|file| file.path == INDEX);
    let listed = index.map(linked_files).unwrap_or_default();
    let forwards =
        |page: &File| released.contains(&page.path.as_str()) && linked_files(page).len() == 1;
    tree.files
        .iter()
        .filter(|file| file.path.starts_with("docs/") && is_page(&file.path))
        .filter(|page| page.path != INDEX && !listed.contains(&page.path) && !forwards(page))
        .map(|page| format!("{}: {INDEX} has no link to it", page.path))
        .collect()
}

fn linked_files(page: &File) -> BTreeSet<String> {
    let paths = targets(page).filter_map(|target| target.split('#').next());
    paths.map(|path| resolve(&page.path, path)).collect()
}

fn is_comment(line: &str) -> bool {
    let line = line.trim_start();
    line.starts_with("//") || line.starts_with('#')
}

fn is_page(path: &str) -> bool {
    path.ends_with(".md")
}

/// The targets of a page's links, without those to other sites.
fn targets(page: &File) -> impl Iterator<Item = &str> {
    // Go's generic calls look like links.
    let prose = page.text.split("```").step_by(2);
    let links = prose.flat_map(|it| it.split("](").skip(1));
    let targets = links.filter_map(|rest| rest.split_once(')').map(|(target, _)| target));
    targets.filter(|target| !target.contains("://"))
}

fn leads_somewhere(tree: &Tree, page: &str, target: &str) -> bool {
    let (path, heading) = target.split_once('#').unwrap_or((target, ""));
    let path = if path.is_empty() {
        page.to_owned()
    } else {
        resolve(page, path)
    };
    if heading.is_empty() {
        return exists(tree, &path);
    }
    let file = tree.files.iter().find(|file| file.path == path);
    file.is_some_and(|file| anchors(&file.text).contains(heading))
}

fn exists(tree: &Tree, path: &str) -> bool {
    let inside = format!("{}/", path.trim_end_matches('/'));
    let files = tree.files.iter();
    files
        .map(|file| &file.path)
        .any(|file| file == path || file.starts_with(&inside))
}

/// Converts the path of a link, which is relative to its page, to a path from the root.
fn resolve(page: &str, link: &str) -> String {
    let mut parts: Vec<&str> = page.split('/').collect();
    parts.pop();
    for part in link.split('/') {
        match part {
            "." => {}
            ".." => {
                parts.pop();
            }
            part => parts.push(part),
        }
    }
    parts.join("/")
}

/// The headings of a page as links name them: lower case, `-` for spaces, no punctuation.
fn anchors(text: &str) -> BTreeSet<String> {
    let mut is_code = false;
    let mut anchors = BTreeSet::new();
    for line in text.lines() {
        is_code ^= line.starts_with("```");
        if is_code || !line.starts_with('#') {
            continue;
        }
        let heading = line.trim_start_matches('#').trim().to_lowercase();
        let kept = heading
            .chars()
            .filter(|c| c.is_alphanumeric() || " -_".contains(*c));
        anchors.insert(kept.map(|c| if c == ' ' { '-' } else { c }).collect());
    }
    anchors
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tree(files: &[(&str, &str)]) -> Tree {
        let file = |(path, text): &(&str, &str)| File {
            path: path.to_string(),
            text: text.to_string(),
        };
        Tree {
            files: files.iter().map(file).collect(),
        }
    }

    #[test]
    fn a_link_to_a_file_or_heading_that_does_not_exist_is_found() {
        let page = "[a](../a.md#the-log) [b](b.md) [c](../a.md#no-log) [d](https://d.example)";
        let heading = "```console\n# no log\n```\n## The `log`\n";
        let tree = tree(&[("a.md", heading), ("docs/page.md", page)]);
        let broken = ["docs/page.md: b.md", "docs/page.md: ../a.md#no-log"];
        assert_eq!(broken_links(&tree), broken);
    }

    #[test]
    fn a_released_link_without_its_page_or_heading_is_found() {
        let tree = tree(&[("docs/a.md", "## Go back\n")]);
        let released = ["docs/a.md#go-back", "docs/a.md#gone", "docs/b.md"];
        assert_eq!(broken_released_links(&tree, &released), released[1..]);
    }

    #[test]
    fn a_page_that_the_index_lacks_is_found_unless_it_forwards() {
        let tree = tree(&[
            (INDEX, "[a](guides/a.md#top)"),
            ("docs/a.md", "[a](guides/a.md)"),
            ("docs/b.md", "text"),
            ("docs/guides/a.md", ""),
            ("docs/guides/c.md", "[a](a.md)"),
        ]);
        let unlisted = [
            "docs/b.md: docs/README.md has no link to it",
            "docs/guides/c.md: docs/README.md has no link to it",
        ];
        assert_eq!(unlisted_pages(&tree, &["docs/a.md", "docs/b.md"]), unlisted);
    }

    #[test]
    fn a_source_that_names_a_missing_page_is_found() {
        let source = "//! Why: `docs/gone.md`. How: docs/here.md.\n";
        let tree = tree(&[("docs/here.md", ""), ("src/a.rs", source)]);
        assert_eq!(missing_pages(&tree), ["src/a.rs: docs/gone.md"]);
    }
}
