//! Rules about the words of comments and the names of types.

use std::collections::BTreeMap;

use crate::source::code_lines;
use crate::tree::{File, Tree};

/// First words that leave open what a comment is about.
const PRONOUNS_FIRST: [&str; 5] = ["Who", "Whoever", "Whom", "Whose", "Those"];
/// Words that do not count when a comment is compared with a name.
const ARTICLES: [&str; 4] = ["a", "an", "the", "its"];

/// Comments that only repeat the name of their item or begin with a pronoun, and type names that
/// one crate uses for several types.
#[must_use]
pub fn unclear_words(tree: &Tree) -> Vec<String> {
    let mut broken: Vec<String> = tree.sources().flat_map(unclear_comments).collect();
    broken.extend(duplicate_types(tree));
    broken
}

fn unclear_comments(file: &File) -> impl Iterator<Item = String> {
    comments(file).into_iter().filter_map(|comment| {
        let fault = if comment.is_doc && repeats(&comment.text, comment.item) {
            "only repeats the name of its item"
        } else if opens_with_pronoun(&comment.text) {
            "begins with a pronoun instead of its subject"
        } else {
            return None;
        };
        let (path, line, text) = (&file.path, comment.line + 1, comment.text);
        Some(format!("{path}:{line}: the comment {fault}: {text}"))
    })
}

fn duplicate_types(tree: &Tree) -> impl Iterator<Item = String> {
    let manifests = tree.files.iter();
    let manifests = manifests.filter_map(|file| file.path.strip_suffix("/Cargo.toml"));
    let packages: Vec<&str> = manifests.collect();
    let mut declared: BTreeMap<(&str, &str), Vec<String>> = BTreeMap::new();
    for file in tree.sources() {
        let is_inside = |package: &&&str| file.path.starts_with(&format!("{package}/"));
        let package = packages.iter().filter(is_inside).max_by_key(|it| it.len());
        let package = package.copied().unwrap_or_default();
        if is_test(package, &file.path) {
            continue;
        }
        // Each example is a crate of its own.
        let is_example = file.path.starts_with(&format!("{package}/examples/"));
        let owner = if is_example { &file.path } else { package };
        for (line, name) in types(file).filter(|(line, name)| !is_of_command(file, *line, name)) {
            let places = declared.entry((owner, name)).or_default();
            places.push(format!("{}:{}", file.path, line + 1));
        }
    }
    let duplicates = declared.into_iter().filter(|(_, places)| places.len() > 1);
    duplicates.map(|((owner, name), places)| {
        let places = places.join(", ");
        format!("{owner}: several types are called {name}: {places}")
    })
}

/// Whether the type at a line has the command-line options of its module's command. These types may
/// share a name: they all mean the same, and other modules write them as `publish::Args`.
fn is_of_command(file: &File, line: usize, name: &str) -> bool {
    let before: Vec<&str> = file.text.lines().take(line).collect();
    let mut attributes = before
        .iter()
        .rev()
        .take_while(|it| it.starts_with(['#', '/']));
    ["Args", "Options"].contains(&name)
        && attributes.any(|it| it.starts_with("#[derive(") && it.contains("clap::"))
}

/// Whether a file has the tests of a crate, which may name their types as they like.
fn is_test(package: &str, path: &str) -> bool {
    let inside = path.get(package.len()..).unwrap_or_default();
    inside.contains("/tests/") || inside.ends_with("/tests.rs") || inside.ends_with("_tests.rs")
}

/// A comment without its markers.
struct Comment<'a> {
    /// Index of its first line.
    line: usize,
    /// Whether it documents an item.
    is_doc: bool,
    text: String,
    /// The line of code that follows, without attributes.
    item: &'a str,
}

/// The comments of a file. Consecutive lines form one comment.
fn comments(file: &File) -> Vec<Comment<'_>> {
    let lines: Vec<&str> = file.text.lines().map(str::trim_start).collect();
    let mut comments = Vec::new();
    let mut at = 0;
    while at < lines.len() {
        let start = at;
        while lines.get(at).is_some_and(|line| line.starts_with("//")) {
            at += 1;
        }
        if at > start {
            let text = lines[start..at]
                .iter()
                .map(|line| line.trim_start_matches(['/', '!']));
            let item = lines[at..]
                .iter()
                .find(|line| !line.starts_with(['#', ')']));
            comments.push(Comment {
                line: start,
                is_doc: lines[start].starts_with("///"),
                text: text.collect::<String>().trim().to_owned(),
                item: item.copied().unwrap_or_default(),
            });
        }
        at += 1;
    }
    comments
}

/// Whether a comment has at most two words, and all of them are in the name of its item.
fn repeats(comment: &str, item: &str) -> bool {
    let words = comment.split(|c: char| !c.is_alphanumeric());
    let words: Vec<String> = words
        .filter(|word| !word.is_empty())
        .map(str::to_lowercase)
        .filter(|word| !ARTICLES.contains(&word.as_str()))
        .collect();
    let name = words_of(name(item));
    let is_in_name = |word: &String| name.iter().any(|part| is_same_word(part, word));
    matches!(words.len(), 1 | 2) && words.iter().all(is_in_name)
}

/// The name that a line of code declares.
fn name(item: &str) -> &str {
    const KEYWORDS: [&str; 13] = [
        "pub", "const", "static", "async", "unsafe", "fn", "struct", "enum", "trait", "type",
        "mod", "use", "impl",
    ];
    let is_keyword = |word: &&str| KEYWORDS.contains(word) || word.starts_with("pub(");
    let word = item.split(' ').find(|word| !is_keyword(word));
    let word = word.unwrap_or_default();
    let end = word.find(|c: char| !c.is_alphanumeric() && c != '_');
    &word[..end.unwrap_or(word.len())]
}

/// The words of a name in snake case, camel case or capitals, in lower case.
fn words_of(name: &str) -> Vec<String> {
    let mut words = vec![String::new()];
    let mut was_lower = false;
    for c in name.chars() {
        if c == '_' || (c.is_uppercase() && was_lower) {
            words.push(String::new());
        }
        was_lower = c.is_lowercase();
        if let Some(word) = words.last_mut().filter(|_| c != '_') {
            word.extend(c.to_lowercase());
        }
    }
    words
}

/// Whether two words are the same, except for an ending such as `-s` or `-ed`.
fn is_same_word(one: &str, other: &str) -> bool {
    let (short, long) = if one.len() < other.len() {
        (one, other)
    } else {
        (other, one)
    };
    short == long || short.len() > 2 && long.len() - short.len() < 3 && long.starts_with(short)
}

fn opens_with_pronoun(comment: &str) -> bool {
    let sentence = comment.split(['.', ':', ';']).next().unwrap_or_default();
    let words: Vec<&str> = sentence.split([' ', ',']).collect();
    match words.as_slice() {
        ["What", "it" | "they", ..] => true,
        ["What", "is" | "are" | "was" | "were", rest @ ..] => {
            rest.iter().any(|word| ["it", "them"].contains(word))
        }
        [first, ..] => PRONOUNS_FIRST.contains(first),
        [] => false,
    }
}

/// The types that a file declares, except for those in its test module.
fn types(file: &File) -> impl Iterator<Item = (usize, &str)> {
    let lines = file.text.lines().take(code_lines(file)).enumerate();
    lines.filter_map(|(index, line)| {
        let is_alias = |word: &str| word == "type" && !line.starts_with(' ');
        let mut words = line.trim_start().split(' ');
        let keyword = words.find(|word| *word != "pub" && !word.starts_with("pub("))?;
        let is_type = ["struct", "enum", "trait"].contains(&keyword) || is_alias(keyword);
        // In a macro, the name is a parameter.
        let word = words.next().filter(|word| !word.starts_with('$'))?;
        is_type.then(|| (index, name(word)))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tree(text: &str) -> Tree {
        let file = |path: &str, text: &str| File {
            path: path.to_owned(),
            text: text.to_owned(),
        };
        Tree {
            files: vec![file("a/Cargo.toml", ""), file("a/src/a.rs", text)],
        }
    }

    fn found(text: &str) -> usize {
        unclear_words(&tree(text)).len()
    }

    #[test]
    fn a_comment_that_only_repeats_the_name_is_found() {
        for (comment, item) in [
            ("/// Publishes.", "pub async fn publish(self) {"),
            ("/// The client.", "client: Client,"),
            (
                "/// Its journal files.",
                "#[derive(Debug)]\nstruct JournalFile {",
            ),
        ] {
            assert_eq!(found(&format!("{comment}\n{item}\n")), 1, "{comment}");
        }
        for (comment, item) in [
            ("/// Number of clients.", "clients: usize,"),
            ("/// Seconds.", "timeout: u64,"),
            ("// Publish.", "publish();"),
        ] {
            assert_eq!(found(&format!("{comment}\n{item}\n")), 0, "{comment}");
        }
    }

    #[test]
    fn a_comment_that_begins_with_a_pronoun_is_found() {
        for comment in [
            "Who leads, as far as is known.",
            "Those that wait.",
            "What is wrong with it.",
        ] {
            assert_eq!(
                found(&format!("// {comment}\nlet a = b;\n")),
                1,
                "{comment}"
            );
        }
        for comment in [
            "What a client has to know when it starts.",
            "Whole seconds.",
            "The node that it is for.",
        ] {
            assert_eq!(
                found(&format!("// {comment}\nlet a = b;\n")),
                0,
                "{comment}"
            );
        }
    }

    #[test]
    fn two_types_with_one_name_are_found_except_in_tests() {
        let twice = "struct State {\n}\nmod b {\n    pub(crate) enum State {}\n}\n";
        assert_eq!(found(twice), 1);
        assert_eq!(found("struct State;\n#[cfg(test)]\nstruct State;\n"), 0);
    }

    #[test]
    fn only_the_options_of_commands_may_share_a_name() {
        let twice = |text: &str| found(&text.repeat(2));
        assert_eq!(twice("#[derive(Debug, clap::Args)]\nstruct Args {}\n"), 0);
        assert_eq!(twice("#[derive(Debug)]\nstruct Args {}\n"), 1);
        assert_eq!(twice("#[derive(clap::Args)]\nstruct Target {}\n"), 1);
    }

    #[test]
    fn each_example_has_type_names_of_its_own() {
        let mut tree = tree("struct Load;\n");
        tree.files.push(File {
            path: "a/examples/b.rs".to_owned(),
            text: "struct Load;\nstruct Link;\nstruct Link;\n".to_owned(),
        });
        let broken = unclear_words(&tree);
        assert_eq!(broken.len(), 1, "{broken:?}");
        assert!(broken[0].contains("called Link"), "{broken:?}");
    }
}
