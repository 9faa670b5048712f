//! Says in a few words why a binding fits a message or not. Decides nothing. Pure.

use millrace_engine::exchange::{Condition, ExchangeType, Matching, Selector};
use millrace_node::Selectable;
use millrace_proto::v1;

use super::values;

pub(super) const ORPHAN: &str = "the destination is an orphan: its declaration was removed";
const UNKNOWN: &str = "the selector is unknown: a header is missing or has another type";

pub(super) fn fitting(kind: ExchangeType, selector: &Selector) -> String {
    let compares =
        !selector.conditions().is_empty() && selector.matching() != Matching::NotCompared;
    let conditions = match (compares, &selector.expression) {
        (false, None) => None,
        (true, None) => Some("the headers fit"),
        (false, Some(_)) => Some("the selector is true"),
        (true, Some(_)) => Some("the headers and the selector fit"),
    };
    let key = match kind {
        ExchangeType::Topic => "the subject fits the pattern",
        ExchangeType::Direct => "the subject equals the key",
        ExchangeType::ConsistentHash => "the hash of the subject chooses this binding",
        ExchangeType::Fanout | ExchangeType::Headers => {
            return conditions
                .unwrap_or("the binding takes every message")
                .to_owned();
        }
    };
    match conditions {
        Some(conditions) => format!("{key}, and {conditions}"),
        None => key.to_owned(),
    }
}

/// One reason why a binding does not take a message.
pub(super) fn differing(kind: ExchangeType, selector: &Selector, message: &v1::Message) -> String {
    match (selector.expression.as_ref()).map(|it| it.evaluate(&Selectable(message))) {
        Some(Some(false)) => return "the selector is false".to_owned(),
        Some(None) => return UNKNOWN.to_owned(),
        Some(Some(true)) | None => {}
    }
    let values = |name: &str| values(message, name);
    if selector.accepts(&values) {
        return match kind {
            ExchangeType::Topic => pattern(&selector.key, &message.subject),
            ExchangeType::Direct => "the subject differs from the key".to_owned(),
            ExchangeType::ConsistentHash | ExchangeType::Fanout | ExchangeType::Headers => {
                "the hash of the subject chooses another binding".to_owned()
            }
        };
    }
    let matching = selector.matching();
    let fails = |condition: &&Condition| {
        let alone = Selector::new(String::new(), vec![(*condition).clone()], matching);
        !alone.accepts(&values)
    };
    let needs_all = matches!(matching, Matching::All | Matching::AllButX);
    let failing = selector.conditions().iter().find(fails);
    match failing.filter(|_| needs_all).map(|it| &it.name) {
        Some(name) if values(name).is_empty() => format!("the header {name:?} is missing"),
        Some(name) => format!("the header {name:?} has another value or type"),
        None => "none of the conditions on headers holds".to_owned(),
    }
}

/// Compares the words before the first `#` from the front, and those after the last from the back.
fn pattern(pattern: &str, subject: &str) -> String {
    let (wanted, given) = (words(pattern), words(subject));
    let is_open = wanted.contains(&"#");
    let needed = wanted.iter().filter(|word| **word != "#").count();
    let front = wanted.iter().zip(given.iter().enumerate());
    let back = wanted.iter().rev().zip(given.iter().enumerate().rev());
    let front = front.take_while(|(want, _)| **want != "#");
    let back = back.take_while(|(want, _)| is_open && given.len() >= needed && **want != "#");
    let mut compared = front.chain(back);
    if let Some((want, (at, word))) =
        compared.find(|(want, (_, word))| **want != "*" && want != word)
    {
        return format!("word {} of the subject is {word:?}, not {want:?}", at + 1);
    }
    let has = match given.len() {
        1 => "the subject has 1 word".to_owned(),
        count => format!("the subject has {count} words"),
    };
    match is_open {
        false => format!("{has}, and the pattern needs {needed}"),
        true if given.len() < needed => format!("{has}, and the pattern needs at least {needed}"),
        true => "the subject lacks the words that the pattern has between its #".to_owned(),
    }
}

fn words(text: &str) -> Vec<&str> {
    text.split('.').filter(|_| !text.is_empty()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_difference_between_a_pattern_and_a_subject_is_named() {
        for (wanted, subject, why) in [
            ("a.b", "a.c", r#"word 2 of the subject is "c", not "b""#),
            ("*.b.#", "a.c", r#"word 2 of the subject is "c", not "b""#),
            ("#.z", "a.b.c", r#"word 3 of the subject is "c", not "z""#),
            ("a.*", "a", "has 1 word, and the pattern needs 2"),
            ("a", "a.b", "has 2 words, and the pattern needs 1"),
            ("*", "", "has 0 words, and the pattern needs 1"),
            ("a.#.z", "a", "has 1 word, and the pattern needs at least 2"),
            ("#.m.#", "a.b", "between its #"),
        ] {
            let said = pattern(wanted, subject);
            assert!(said.ends_with(why), "{wanted} and {subject}: {said}");
        }
    }
}
