//! The form of commit subjects: `Add a client for Go`, or with the part that changed in front,
//! `docs: say whom an upgrade restarts`.

/// `git log --oneline` shows this much on a narrow terminal.
const SUBJECT_CHARS_MAX: usize = 72;

/// Verbs in the imperative that end like another form.
const IMPERATIVES: [&str; 10] = [
    "bring", "embed", "exceed", "feed", "focus", "need", "ping", "proceed", "seed", "speed",
];

/// Subjects that are too long.
#[must_use]
pub fn long_subjects<'a>(subjects: impl IntoIterator<Item = &'a str>) -> Vec<String> {
    let broken = subjects.into_iter().filter_map(|subject| {
        let chars = subject.chars().count();
        let is_long = chars > SUBJECT_CHARS_MAX;
        is_long.then(|| format!("{subject:?}: {chars} characters, at most {SUBJECT_CHARS_MAX}"))
    });
    broken.collect()
}

/// Subjects that do not begin with a verb in the imperative, or end with a full stop.
#[must_use]
pub fn unclear_subjects<'a>(subjects: impl IntoIterator<Item = &'a str>) -> Vec<String> {
    let broken = subjects.into_iter();
    let broken = broken.filter(|subject| !is_imperative(subject) || subject.ends_with('.'));
    let text = |subject| format!("{subject:?}: write it like \"Add a client for Go\"");
    broken.map(text).collect()
}

/// Whether the first word can be an imperative: not `Added`, `Adding` or `Adds`.
fn is_imperative(subject: &str) -> bool {
    let text = subject.split_once(": ").map_or(subject, |(_, text)| text);
    let first = text.split(' ').next().unwrap_or_default();
    let verb = first.strip_suffix(',').unwrap_or(first).to_lowercase();
    let is_other_form = ["ed", "ing", "s"]
        .iter()
        .any(|ending| verb.ends_with(ending));
    let is_word = !verb.is_empty() && verb.chars().all(|c| c.is_alphabetic() || c == '-');
    is_word && (!is_other_form || verb.ends_with("ss") || IMPERATIVES.contains(&verb.as_str()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_subjects_in_the_imperative_are_accepted() {
        let subjects = [
            "Add a client for Go",
            "node, server: process requests in order",
            "Delay, cancel and list messages",
        ];
        assert_eq!(unclear_subjects(subjects), Vec::<String>::new());
    }

    #[test]
    fn other_subjects_are_found() {
        let subjects = [
            "Adds a client",
            "Adds, then removes a client",
            "docs: added a page",
            "Fix it.",
            "",
            "#12 fix",
        ];
        assert_eq!(unclear_subjects(subjects).len(), subjects.len());
        let (short, long) = ("x".repeat(72), "x".repeat(73));
        assert_eq!(long_subjects([short.as_str(), &long]).len(), 1);
    }
}
