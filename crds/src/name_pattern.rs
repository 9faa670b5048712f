//! The regular expressions of policies, and of RabbitMQ's permissions. RabbitMQ searches the bytes
//! of a name with PCRE. Of what only PCRE has, this reads a leading `^(?!…)` and a final
//! `(?<!…)$`, the usual ways to leave out `amq.*` and dead-letter queues.

use regex::bytes::{Regex, RegexBuilder};

/// Upper bound for the memory of a compiled expression, and for that of its cache.
const COMPILED_BYTES_MAX: usize = 64 << 10;
const EXCLUSION: &str = "^(?!";
const END_EXCLUSION: &str = "(?<!";

/// A regular expression that is searched for in a name, in linear time.
#[derive(Clone, Debug)]
pub struct NamePattern {
    excluded: Vec<Regex>,
    wanted: Regex,
}

impl NamePattern {
    /// Compiles an expression.
    ///
    /// # Errors
    /// The rest of a sentence about the pattern, with the position of the fault.
    pub fn new(text: &str) -> Result<Self, String> {
        if let Some(at) = text.chars().position(char::is_control) {
            return Err(format!(
                "is wrong at character {}: a control character",
                at + 1
            ));
        }
        let parts = text
            .strip_suffix(")$")
            .and_then(|it| it.rsplit_once(END_EXCLUSION));
        // The exclusion would not hold for a second alternative, nor follow the flags before it.
        let is_plain = |start: &str| {
            let mut bars = start.match_indices('|');
            let grouped = |at: usize| start[..at].replacen(EXCLUSION, "^(?:", 1);
            !start.contains("(?i")
                && !start.contains(END_EXCLUSION)
                && Self::new(start).is_ok()
                && bars.all(|(at, _)| compile(&grouped(at)).is_err())
        };
        if let Some((start, end)) = parts.filter(|it| is_plain(it.0) && compile(it.1).is_ok()) {
            let mut pattern = Self::new(&format!("{start}$"))?;
            pattern.excluded.push(compile(&format!("(?:{end})$"))?);
            return Ok(pattern);
        }
        let Some(rest) = text.strip_prefix(EXCLUSION) else {
            let (excluded, wanted) = (Vec::new(), compile(text)?);
            return Ok(Self { excluded, wanted });
        };
        compile(&format!("^(?:{rest}"))?;
        // The group ends at the first parenthesis before which the text is complete.
        let mut ends = rest.match_indices(')').map(|it| it.0);
        let end = ends.find(|at| compile(&rest[..*at]).is_ok());
        let end = end.ok_or("is wrong at character 2: unclosed group")?;
        // The exclusion would not hold for a second alternative.
        if let Some(bar) = rest[end..].find('|') {
            let at = EXCLUSION.len() + rest[..=end + bar].chars().count();
            return Err(format!(
                "is wrong at character {at}: | cannot follow ^(?!…)"
            ));
        }
        Ok(Self {
            excluded: vec![compile(&format!("^(?:{})", &rest[..end]))?],
            wanted: compile(&format!("^{}", &rest[end + 1..]))?,
        })
    }

    /// True if the expression is found in the name.
    #[must_use]
    pub fn matches(&self, name: &str) -> bool {
        let name = name.as_bytes();
        self.wanted.is_match(name) && !self.excluded.iter().any(|it| it.is_match(name))
    }

    /// A name that covers all that the expression can match, where a final `*` stands for any rest:
    /// `app.*` for `^app\.`, and `orders` for `^orders$`.
    #[must_use]
    pub fn scope(&self) -> String {
        let text = self.wanted.as_str();
        let anchored = text.strip_prefix('^').filter(|_| !text.contains('|'));
        let (mut rest, mut scope) = (anchored.unwrap_or_default().chars(), String::new());
        loop {
            match rest.next() {
                Some('$') if rest.as_str().is_empty() && !scope.is_empty() => return scope,
                Some('\\') => match rest.next() {
                    Some(sign) if r".-+()[]{}$^\/:".contains(sign) => scope.push(sign),
                    _ => break,
                },
                // A repetition may make the letter before it optional.
                Some('?' | '*' | '+' | '{') => {
                    scope.pop();
                    break;
                }
                Some(letter) if !".()[$^".contains(letter) => scope.push(letter),
                _ => break,
            }
        }
        scope + "*"
    }
}

fn compile(text: &str) -> Result<Regex, String> {
    let mut builder = RegexBuilder::new(text);
    builder.unicode(false).size_limit(COMPILED_BYTES_MAX);
    builder
        .dfa_size_limit(COMPILED_BYTES_MAX)
        .build()
        .map_err(|error| {
            let regex::Error::Syntax(report) = error else {
                return format!(
                    "is too complex: it compiles to more than {COMPILED_BYTES_MAX} bytes"
                );
            };
            // The third line marks the place, and is indented by four.
            let column = report.lines().nth(2).and_then(|marks| marks.find('^'));
            let why = report
                .lines()
                .last()
                .unwrap_or_default()
                .trim_start_matches("error: ");
            format!(
                "is wrong at character {}: {why}",
                column.map_or(1, |it| it.saturating_sub(3))
            )
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leading_exclusion_is_understood() {
        let pattern = NamePattern::new(r"^(?!(amq|tmp)\.|\)).*s$").unwrap();
        let names = ["orders", "amq.s", "tmp.s", ")s", "order"];
        let found = names.map(|name| pattern.matches(name));
        assert_eq!(found, [true, false, false, false, false]);
    }

    #[test]
    fn a_final_exclusion_is_understood() {
        let pattern = NamePattern::new(r"^(?!amq\.)(a|b)?.*(?<!\.dlq|_error)$");
        assert!(
            pattern.is_err(),
            "an alternative follows the leading exclusion"
        );
        let pattern = NamePattern::new(r"^(app|amq)\..*(?<!\.dlq|_error)$").unwrap();
        let names = ["app.a", "app.a.dlq", "app.a_error", "app.dlq.a", "other"];
        let found = names.map(|name| pattern.matches(name));
        assert_eq!(found, [true, false, false, true, false]);
        assert!(NamePattern::new(r"^(?!amq\.).*(?<!\.dlq)$").is_ok());
        assert!(NamePattern::new("a|b(?<!c)$").is_err());
    }

    #[test]
    fn a_wrong_pattern_is_refused_with_its_position() {
        let wrong = [
            ("a(?!b)", 2),
            ("^(?!a)b|c", 8),
            ("^(?!a", 2),
            (r"(a)\1", 4),
            ("*.x", 1),
            ("äö[", 3),
            ("a\n", 2),
        ];
        for (text, at) in wrong {
            let why = NamePattern::new(text).unwrap_err();
            assert!(why.contains(&format!("character {at}:")), "{text}: {why}");
        }
        assert!(
            NamePattern::new("(a{999}){999}")
                .unwrap_err()
                .contains("too complex")
        );
    }

    #[test]
    fn the_scope_covers_every_name_that_matches() {
        let scope = |text: &str| NamePattern::new(text).unwrap().scope();
        assert_eq!(
            [r"^app\.", "^größe$", "app"].map(scope),
            ["app.*", "größe", "*"]
        );
        let parts = [
            "", "a", "b", "?", "*", "+", "{0}", "|", "$", r"\.", ".", "(?i)", "(?!a)",
        ];
        let pairs = || parts.iter().flat_map(|a| parts.map(|b| format!("{a}{b}")));
        for text in pairs().flat_map(|a| parts.map(|b| format!("^{a}{b}"))) {
            let Ok(pattern) = NamePattern::new(&text) else {
                continue;
            };
            let scope = pattern.scope();
            for name in ["a", "b", "A", "ab", "ba", "aa", "a.", ".a", "x", "xa"] {
                let prefix = scope.strip_suffix('*');
                let is_covered = prefix.map_or(name == scope, |it| name.starts_with(it));
                assert!(
                    is_covered || !pattern.matches(name),
                    "{text} {scope} {name}"
                );
            }
        }
    }
}
