//! Paths to fields of JSON documents, and keys and subjects that are derived from these fields.

use serde_json::Error;

use super::raw::Raw;

/// Upper bound for a word of a subject.
const WORD_BYTES_MAX: usize = 63;

/// The path of a field: `/a/b` (JSON pointer) or `a.b`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Path(Vec<String>);

impl Path {
    /// Parses either notation. Used by clap.
    #[expect(clippy::unnecessary_wraps, reason = "the shape that clap calls")]
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let unescape = |part: &str| part.replace("~1", "/").replace("~0", "~");
        Ok(Self(match text.strip_prefix('/') {
            Some(pointer) => pointer.split('/').map(unescape).collect(),
            None => text.split('.').map(str::to_owned).collect(),
        }))
    }

    /// The text or boolean at this path, or the number as it is written. `None` if the field is
    /// missing or has another type.
    ///
    /// # Errors
    /// When a text in the document is not valid Unicode.
    pub(crate) fn text(&self, document: Raw<'_>) -> Result<Option<String>, Error> {
        let mut value = document;
        for part in &self.0 {
            let next = match value.items() {
                Some(mut items) => part.parse().ok().and_then(|index| items.nth(index)),
                None => field(value, part)?,
            };
            match next {
                Some(next) => value = next,
                None => return Ok(None),
            }
        }
        value.scalar()
    }
}

/// Finds a field of an object. If the name occurs several times, the last one counts, as in most
/// JSON parsers.
fn field<'a>(object: Raw<'a>, name: &str) -> Result<Option<Raw<'a>>, Error> {
    let mut found = None;
    for field in object.fields().into_iter().flatten() {
        let (other, value) = field?;
        if other == name {
            found = Some(value);
        }
    }
    Ok(found)
}

/// Joins the texts at these paths to a subject. Characters that are not allowed become `_`, and so
/// does a missing field, so that each path keeps its position in the subject.
pub(crate) fn subject(paths: &[Path], document: Raw<'_>) -> Result<String, Error> {
    let mut words = Vec::new();
    for path in paths {
        let text = path.text(document)?.unwrap_or_default();
        words.extend(text.split('.').map(word));
    }
    Ok(words.join("."))
}

fn word(text: &str) -> String {
    let allowed = |c: char| c.is_ascii_alphanumeric() || c == '_' || c == '-';
    let letters = text.chars().map(|c| if allowed(c) { c } else { '_' });
    let word: String = letters.take(WORD_BYTES_MAX).collect();
    if word.is_empty() {
        "_".to_owned()
    } else {
        word
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn path(text: &str) -> Path {
        Path::parse(text).unwrap()
    }

    fn text(place: &str, document: &str) -> Option<String> {
        path(place).text(Raw::parse(document).unwrap()).unwrap()
    }

    #[test]
    fn both_notations_find_the_same_place() {
        let document = r#"{"a": {"b": [1, "two"]}, "x/y": true, "z": null, "e\u0301": "é"}"#;
        assert_eq!(text("a.b.1", document).as_deref(), Some("two"));
        assert_eq!(text("/a/b/0", document).as_deref(), Some("1"));
        assert_eq!(text("/x~1y", document).as_deref(), Some("true"));
        assert_eq!(text("e\u{301}", document).as_deref(), Some("é"));
        for nothing in ["a.b", "a.c.d", "a.b.2", "a.b.x", "z", "x/y.q"] {
            assert_eq!(text(nothing, document), None, "{nothing}");
        }
    }

    #[test]
    fn numbers_are_taken_as_they_are_written() {
        for number in [
            "12345678901234567890123",
            "12345678901234567890124",
            "1.0",
            "1",
            "1e400",
        ] {
            let document = format!(r#"{{"id":{number},"n":[{number}]}}"#);
            assert_eq!(text("id", &document).as_deref(), Some(number));
            assert_eq!(text("n.0", &document).as_deref(), Some(number));
        }
        let document = Raw::parse(r#"{"id":12345678901234567890123}"#).unwrap();
        assert_eq!(
            subject(&[path("id")], document).unwrap(),
            "12345678901234567890123"
        );
    }

    #[test]
    fn a_subject_has_a_word_for_each_place() {
        let document = r#"{"verb": "create", "user": "system:node:a", "type": "eu.orders"}"#;
        let paths = ["verb", "user", "missing", "type"].map(path);
        assert_eq!(
            subject(&paths, Raw::parse(document).unwrap()).unwrap(),
            "create.system_node_a._.eu.orders"
        );
    }
}
