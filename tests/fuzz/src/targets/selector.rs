//! Selectors: any text is parsed or refused, and the result obeys the laws of the language.

use millrace_types::FieldValue::{Boolean, Decimal, Integer, List, Text};
use millrace_types::{Expression, MessageFields};

/// Bytes from 128 on stand for these, so that mutations often keep a selector valid.
const WORDS: &str = "AND OR NOT BETWEEN LIKE ESCAPE IN IS NULL TRUE ANY( LOWER( ( ) , = <> < >= \
    + - * / % a b c d e 0 -1 2.5 9223372036854775807 'x' '%ü_' '' JMSPriority ü";

pub(crate) fn check(bytes: &[u8]) {
    let words: Vec<&str> = WORDS.split(' ').collect();
    let spelled = |byte: &u8| match byte.checked_sub(128) {
        Some(word) => format!(" {} ", words[usize::from(word) % words.len()]),
        None => char::from(*byte).to_string(),
    };
    check_text(&bytes.iter().map(spelled).collect::<String>());
    check_text(&String::from_utf8_lossy(bytes));
}

fn check_text(text: &str) {
    let selector = match Expression::parse(text) {
        Ok(selector) => selector,
        Err(error) => {
            assert!((1..=text.chars().count() + 1).contains(&error.position));
            return;
        }
    };
    let message = [
        ("a", Integer(i64::MIN)),
        ("b", Decimal(2.5)),
        ("c", Text("Grün".into())),
        ("d", List(vec![Integer(0), Text("x".into()), Boolean(true)])),
    ];
    let result = selector.evaluate(&message);
    // The longer text can exceed a limit.
    if let Ok(negated) = Expression::parse(&format!("NOT ({text})")) {
        assert_eq!(negated.evaluate(&message), result.map(|it| !it), "{text}");
    }
    if let Some(term) = selector.equality().filter(|_| result == Some(true)) {
        let hashes = message.value(&term.name).hashes();
        assert!(hashes.contains(&term.hash), "an index would miss {text}");
    }
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let texts = [
        "b = 2.5 AND (-a % -1 NOT BETWEEN 1 AND 0x1fL OR e IS NULL)",
        "LOWER(\"c\") LIKE '%r_n!%' ESCAPE '!' OR c NOT IN ('it''s', '')",
        "ANY(d, d = 'x') AND a * a / 0 <> 1e3",
        &"(".repeat(4_000),
        &("1+".repeat(2_000) + "a > 0"),
    ];
    texts.map(|text| text.as_bytes().to_vec()).into()
}
