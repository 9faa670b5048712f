//! Values of a JSON document as they are written in it. Parsing a number would lose digits:
//! `12345678901234567890123` and `…124` would become the same key, and `1.0` would become `1`.

use std::borrow::Cow;

use serde::de::IgnoredAny;
use serde_json::{Deserializer, Error};

/// A valid JSON value as text, without spaces around it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Raw<'a>(&'a str);

impl<'a> Raw<'a> {
    /// Validates a document and returns its value.
    pub(crate) fn parse(document: &'a str) -> Result<Self, Error> {
        serde_json::from_str::<IgnoredAny>(document)?;
        Ok(Self(document.trim()))
    }

    /// The text as written in the document.
    pub(crate) const fn as_str(self) -> &'a str {
        self.0
    }

    /// The content of a string; `None` for any other value.
    pub(crate) fn string(self) -> Result<Option<String>, Error> {
        match self.0.starts_with('"') {
            true => serde_json::from_str(self.0).map(Some),
            false => Ok(None),
        }
    }

    /// The content of a string, a number as written, `true` or `false`; `None` for any other value.
    pub(crate) fn scalar(self) -> Result<Option<String>, Error> {
        match self.0.as_bytes().first() {
            Some(b'"') => self.string(),
            Some(b'{' | b'[' | b'n') | None => Ok(None),
            Some(_) => Ok(Some(self.0.to_owned())),
        }
    }

    /// The fields of an object in their order, including duplicates; `None` for any other value.
    pub(crate) fn fields(self) -> Option<ObjectFields<'a>> {
        self.0.strip_prefix('{').map(ObjectFields)
    }

    /// The items of an array; `None` for any other value.
    pub(crate) fn items(self) -> Option<Items<'a>> {
        self.0.strip_prefix('[').map(Items)
    }
}

/// Iterates over the fields of an object; contains the text that is left.
pub(crate) struct ObjectFields<'a>(&'a str);

impl<'a> Iterator for ObjectFields<'a> {
    type Item = Result<(Cow<'a, str>, Raw<'a>), Error>;

    fn next(&mut self) -> Option<Self::Item> {
        let name = next(&mut self.0)?;
        let value = next(&mut self.0)?;
        let plain = name.0.trim_matches('"');
        Some(match name.0.contains('\\') {
            true => serde_json::from_str(name.0).map(|name: String| (name.into(), value)),
            false => Ok((plain.into(), value)),
        })
    }
}

/// Iterates over the items of an array; contains the text that is left.
pub(crate) struct Items<'a>(&'a str);

impl<'a> Iterator for Items<'a> {
    type Item = Raw<'a>;

    fn next(&mut self) -> Option<Raw<'a>> {
        next(&mut self.0)
    }
}

/// Splits off the next value, and the space, comma or colon before it. `None` at the end of the
/// object or array. The document is known to be valid.
fn next<'a>(rest: &mut &'a str) -> Option<Raw<'a>> {
    let text = rest.trim_start_matches([' ', '\t', '\n', '\r', ',', ':']);
    let mut values = Deserializer::from_str(text).into_iter::<IgnoredAny>();
    values.next()?.ok()?;
    let (value, behind) = text.split_at(values.byte_offset());
    *rest = behind;
    Some(Raw(value))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_are_as_they_were_written() {
        let text = r#" { "a" : 1.0 ,"b\n":[ 1e400, "x,}" ,{}], "c":12345678901234567890123 } "#;
        let fields = Raw::parse(text).unwrap().fields().unwrap();
        let fields: Vec<_> = fields.map(|field| field.unwrap()).collect();
        let names: Vec<_> = fields.iter().map(|(name, _)| &**name).collect();
        assert_eq!(names, ["a", "b\n", "c"]);
        let values: Vec<_> = fields.iter().map(|(_, value)| value.as_str()).collect();
        assert_eq!(
            values,
            ["1.0", r#"[ 1e400, "x,}" ,{}]"#, "12345678901234567890123"]
        );
        let items: Vec<_> = fields[1].1.items().unwrap().map(Raw::as_str).collect();
        assert_eq!(items, ["1e400", r#""x,}""#, "{}"]);
    }

    #[test]
    fn empty_objects_and_arrays_have_no_parts() {
        assert!(
            Raw::parse("{ }")
                .unwrap()
                .fields()
                .unwrap()
                .next()
                .is_none()
        );
        assert!(Raw::parse("[]").unwrap().items().unwrap().next().is_none());
        assert!(Raw::parse("1").unwrap().fields().is_none());
        for wrong in ["", "{", "[1,]", "1 2", "nul"] {
            assert!(Raw::parse(wrong).is_err(), "{wrong:?} was taken");
        }
    }
}
