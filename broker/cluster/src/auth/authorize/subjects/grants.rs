//! The patterns that the rules of an exchange grant to one principal. Pure.
//!
//! The caller's name enters a pattern as one word of text, so that no name can act as a wildcard or
//! as several words. As in bindings, wildcards also match a first word that begins with `$`.

use millrace_access::{Principal, fits};
use millrace_engine::exchange::SubjectRule;
use millrace_types::{FilterWord, SubjectFilter};

use crate::base::topology::subjects::{NAME, USER};

/// A set of subjects, as patterns.
#[derive(Debug, Default)]
pub(super) struct Granted(Box<[Box<[FilterWord]>]>);

impl Granted {
    /// Collects the patterns that `patterns` chooses from each rule for the principal.
    pub(super) fn of(
        rules: &[SubjectRule],
        principal: &Principal,
        patterns: fn(&SubjectRule) -> &[String],
    ) -> Self {
        let own = rules.iter().filter(|rule| is_for(rule, principal));
        let own = own.flat_map(patterns);
        Self(own.filter_map(|it| filled(it, principal)).collect())
    }

    pub(super) fn has_subject(&self, subject: &str) -> bool {
        self.covers(|| subject.split('.').map(Word::Text))
    }

    /// True if one pattern matches all subjects of the filter.
    pub(super) fn has_filter(&self, filter: &SubjectFilter) -> bool {
        self.covers(|| {
            filter.words().iter().map(|word| match word {
                FilterWord::Text(text) => Word::Text(text),
                FilterWord::One => Word::One,
                FilterWord::Rest => Word::Rest,
            })
        })
    }

    /// Like `has_filter`, for the pattern of a binding, which may go on after `#`.
    pub(super) fn has_pattern(&self, pattern: &str) -> bool {
        self.covers(|| {
            pattern.split('.').map(|word| match word {
                "*" => Word::One,
                "#" => Word::Rest,
                text => Word::Text(text),
            })
        })
    }

    fn covers<'a, W: Iterator<Item = Word<'a>>>(&self, words: impl Fn() -> W) -> bool {
        self.0.iter().any(|pattern| covers(pattern, words()))
    }
}

enum Word<'a> {
    Text(&'a str),
    One,
    Rest,
}

fn covers<'a>(pattern: &[FilterWord], mut words: impl Iterator<Item = Word<'a>>) -> bool {
    for own in pattern {
        match (own, words.next()) {
            (FilterWord::Rest, _) => return true,
            (FilterWord::One, Some(Word::One | Word::Text(_))) => {}
            (FilterWord::Text(text), Some(Word::Text(word))) if text == word => {}
            _ => return false,
        }
    }
    words.next().is_none()
}

fn is_for(rule: &SubjectRule, principal: &Principal) -> bool {
    let groups = &principal.subject.groups;
    let is_own = |name: &String| groups.iter().any(|group| fits(name, group));
    rule.users.iter().any(|name| fits(name, principal.user())) || rule.groups.iter().any(is_own)
}

/// The words of a pattern; `None` if it needs a name that is no word.
fn filled(pattern: &str, principal: &Principal) -> Option<Box<[FilterWord]>> {
    let words = pattern.split('.').map(|word| match word {
        "*" => Some(FilterWord::One),
        "#" => Some(FilterWord::Rest),
        USER => as_word(principal.user()),
        NAME => as_word(principal.short_name()),
        text => Some(FilterWord::Text(text.to_owned())),
    });
    words.collect()
}

/// A name as the word that it is as a level of an MQTT topic. A name with a slash is no level, and
/// would share its word with the name that has a dot in that place.
fn as_word(name: &str) -> Option<FilterWord> {
    let is_level = !name.is_empty() && !name.contains('/');
    is_level.then(|| FilterWord::Text(name.replace('.', "/")))
}

#[cfg(test)]
mod tests {
    use millrace_access::Proof;

    use super::*;

    fn granted(user: &str, pattern: &str) -> Granted {
        let rule = |group: &str, pattern: &str| SubjectRule {
            groups: vec![group.to_owned()],
            publish: vec![pattern.to_owned()],
            ..SubjectRule::default()
        };
        let rules = [rule("tls:dev*", pattern), rule("services", "#")];
        let principal = Principal {
            prefix_bytes: "tls:".len(),
            ..Principal::new(user, vec!["tls:devices".to_owned()], Proof::Certificate)
        };
        Granted::of(&rules, &principal, |rule| &rule.publish)
    }

    #[test]
    fn a_name_is_one_word_of_text() {
        for (user, pattern, subject, is_granted) in [
            ("tls:d7", "d.{name}.#", "d.d7.temp", true),
            ("tls:d7", "d.{name}.#", "d.d8.temp", false),
            ("tls:d7", "d.{user}.#", "d.tls:d7", true),
            ("tls:x:d7", "d.{name}.#", "d.d7.temp", false),
            ("tls:*", "d.{name}.#", "d.d7.temp", false),
            ("tls:#", "d.{name}", "d.d7", false),
            ("tls:d7.temp", "d.{name}.#", "d.d7.temp", false),
            ("tls:d7.lan", "d.{name}.#", "d.d7/lan.temp", true),
            ("tls:d7/lan", "d.{name}.#", "d.d7/lan.temp", false),
            ("tls:", "d.{name}.#", "d..temp", false),
            ("tls:d7", "#", "$events.d7", true),
        ] {
            let found = granted(user, pattern).has_subject(subject);
            assert_eq!(found, is_granted, "{user}, {pattern}, {subject}");
        }
    }

    #[test]
    fn a_filter_or_binding_has_to_lie_wholly_within_a_pattern() {
        let granted = granted("tls:d7", "d.{name}.*.#");
        for (pattern, is_granted) in [
            ("d.d7.cmd", true),
            ("d.d7.*.#", true),
            ("d.d7.#", false),
            ("d.*.cmd", false),
            ("#", false),
        ] {
            let filter = SubjectFilter::parse_pattern(pattern).unwrap();
            assert_eq!(granted.has_filter(&filter), is_granted, "{pattern}");
            assert_eq!(granted.has_pattern(pattern), is_granted, "{pattern}");
        }
        assert!(granted.has_pattern("d.d7.cmd.#.end"));
        assert!(!granted.has_pattern("d.#.d7.cmd"));
    }

    #[test]
    fn a_user_named_like_a_wildcard_cannot_subscribe_by_it() {
        assert!(!granted("tls:*", "d.{name}").has_pattern("d.*"));
        assert!(!granted("tls:#", "d.{name}").has_pattern("d.#"));
    }
}
