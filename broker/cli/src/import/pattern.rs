//! The regular expressions of policies and permissions. RabbitMQ searches a name with PCRE. Of what
//! only PCRE has, this reads a leading `^(?!…)`, the usual way to leave out `amq.*`.

use regex::{Regex, RegexBuilder};

/// Upper bound for the memory of a compiled expression.
const COMPILED_BYTES_MAX: usize = 1 << 20;

#[derive(Debug)]
pub(super) struct NamePattern {
    excluded: Option<Regex>,
    wanted: Regex,
}

impl NamePattern {
    /// `None` if the expression cannot be evaluated.
    pub(super) fn new(text: &str) -> Option<Self> {
        let Some(rest) = text.strip_prefix("^(?!") else {
            let (excluded, wanted) = (None, compile(text)?);
            return Some(Self { excluded, wanted });
        };
        // The group ends at the first parenthesis before which the text is complete.
        let (excluded, wanted) = rest.match_indices(')').find_map(|(at, _)| {
            compile(&rest[..at])?;
            Some((compile(&format!("^(?:{})", &rest[..at]))?, &rest[at + 1..]))
        })?;
        // The exclusion would not hold for a second alternative.
        let wanted = compile(&format!("^{wanted}")).filter(|_| !wanted.contains('|'))?;
        let excluded = Some(excluded);
        Some(Self { excluded, wanted })
    }

    pub(super) fn matches(&self, name: &str) -> bool {
        self.wanted.is_match(name) && !self.excluded.as_ref().is_some_and(|it| it.is_match(name))
    }
}

fn compile(text: &str) -> Option<Regex> {
    let mut builder = RegexBuilder::new(text);
    builder.size_limit(COMPILED_BYTES_MAX).build().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leading_exclusion_is_understood_and_other_lookarounds_are_not() {
        let pattern = NamePattern::new(r"^(?!(amq|tmp)\.|\)).*s$").unwrap();
        let names = ["orders", "amq.s", "tmp.s", ")s", "order"];
        let found = names.map(|name| pattern.matches(name));
        assert_eq!(found, [true, false, false, false, false]);
        for other in ["a(?!b)", "^(?!a)b|c", "^(?!a", r"(a)\1"] {
            assert!(NamePattern::new(other).is_none(), "{other}");
        }
    }
}
