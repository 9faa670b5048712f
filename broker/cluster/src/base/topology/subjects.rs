//! Checks and decodes the rules by subject of an exchange.

use millrace_engine::exchange::SubjectRule;
use millrace_proto::v1;
use millrace_types::{Refusal, SUBJECT_BYTES_MAX, SubjectFilter};

use crate::base::argument::{invalid, length, over};

const FIELD: &str = "topic.exchange.subjects";
/// The word that stands for the name of the user.
pub(crate) const USER: &str = "{user}";
/// The word that stands for the `CN` of a certificate, and otherwise for the name of the user.
pub(crate) const NAME: &str = "{name}";

/// Upper bound of the rules of an exchange, and of the users and the groups of a rule. One rule
/// with `{user}` serves a whole fleet.
const RULES_MAX: usize = 64;
/// Upper bound of the patterns in each list of a rule. A publish may be compared with all of them.
const PATTERNS_MAX: usize = 32;

pub(super) fn rules(exchange: &v1::Exchange) -> Result<Vec<SubjectRule>, Refusal> {
    let all = &exchange.subjects;
    if !all.is_empty() && exchange.r#type() != v1::exchange::Type::Topic {
        return Err(invalid(FIELD, "needs an exchange of the type Topic"));
    }
    if all.len() > RULES_MAX {
        return Err(over(FIELD, RULES_MAX, all.len()));
    }
    let numbered = all.iter().enumerate();
    numbered
        .map(|(n, it)| rule(&format!("{FIELD}[{n}]"), it))
        .collect()
}

fn rule(field: &str, wire: &v1::SubjectRule) -> Result<SubjectRule, Refusal> {
    if wire.users.is_empty() && wire.groups.is_empty() {
        return Err(invalid(field, "needs users or groups"));
    }
    let list = |name: &str, texts: &[String], limit, check: fn(&str, &str) -> Result<(), _>| {
        if texts.len() > limit {
            return Err(over(format!("{field}.{name}"), limit, texts.len()));
        }
        for (n, text) in texts.iter().enumerate() {
            check(&format!("{field}.{name}[{n}]"), text)?;
        }
        Ok(texts.to_vec())
    };
    Ok(SubjectRule {
        users: list("users", &wire.users, RULES_MAX, caller)?,
        groups: list("groups", &wire.groups, RULES_MAX, caller)?,
        publish: list("publish", &wire.publish, PATTERNS_MAX, pattern)?,
        subscribe: list("subscribe", &wire.subscribe, PATTERNS_MAX, pattern)?,
    })
}

fn caller(field: &str, name: &str) -> Result<(), Refusal> {
    match name {
        "" => Err(invalid(field, "is empty")),
        name => length(field, name, SUBJECT_BYTES_MAX),
    }
}

fn pattern(field: &str, text: &str) -> Result<(), Refusal> {
    SubjectFilter::parse_pattern(text).map_err(|error| invalid(field, error.to_string()))?;
    let mut words = text.split('.');
    let is_special = |word| matches!(word, "*" | "#" | USER | NAME);
    match words.find(|word| !is_special(word) && word.contains(['*', '#', '+', '{', '}'])) {
        None => Ok(()),
        Some(word) => Err(invalid(
            field,
            format!(
                "has the word {word:?}: dots divide words, and `*`, `#`, `{USER}` and `{NAME}` \
                 are whole words"
            ),
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_pattern(pattern: &str) -> v1::Exchange {
        v1::Exchange {
            subjects: vec![v1::SubjectRule {
                groups: vec!["devices".to_owned()],
                subscribe: vec![pattern.to_owned()],
                ..v1::SubjectRule::default()
            }],
            ..v1::Exchange::default()
        }
    }

    #[test]
    fn a_pattern_that_would_not_mean_what_it_seems_to_is_refused() {
        assert!(rules(&with_pattern("devices.{user}.*.{name}.#")).is_ok());
        for pattern in ["devices/{user}/#", "d.+", "d.{usr}", "d.#.cmd", "d.a*", ""] {
            let refusal = rules(&with_pattern(pattern)).unwrap_err();
            let field = "topic.exchange.subjects[0].subscribe[0]";
            assert!(refusal.message.contains(field), "{}", refusal.message);
        }
    }

    #[test]
    fn an_exchange_whose_bindings_ignore_subjects_has_no_rules() {
        let mut exchange = with_pattern("#");
        exchange.set_type(v1::exchange::Type::Fanout);
        assert!(rules(&exchange).unwrap_err().message.contains("type Topic"));
    }
}
