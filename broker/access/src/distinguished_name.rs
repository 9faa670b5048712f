//! Reads the attributes of a distinguished name, by which a certificate names its owner (RFC 5280
//! §4.1.2.4).

use der::asn1::{AnyRef, BmpString};
use der::{Reader as _, SliceReader, Tag, Tagged as _};

/// Type of the attribute `CN`: 2.5.4.3.
pub(crate) const COMMON_NAME: &[u8] = &[0x55, 4, 3];
/// Type of the attribute `O`: 2.5.4.10.
pub(crate) const ORGANIZATION: &[u8] = &[0x55, 4, 10];

/// The values of all attributes of a type, in order. `name` is the content of the name's sequence.
/// `None` if the name or one of these values cannot be read.
pub(crate) fn values(name: &[u8], attribute_type: &[u8]) -> Option<Vec<String>> {
    let mut name = SliceReader::new(name).ok()?;
    let mut found = Vec::new();
    while !name.is_finished() {
        let mut set = SliceReader::new(content(&mut name, Tag::Set)?).ok()?;
        while !set.is_finished() {
            let mut attribute = SliceReader::new(content(&mut set, Tag::Sequence)?).ok()?;
            if content(&mut attribute, Tag::ObjectIdentifier)? == attribute_type {
                found.push(text(attribute.decode().ok()?)?);
            }
        }
    }
    Some(found)
}

/// The content of the next element, if it has this tag.
fn content<'a>(reader: &mut SliceReader<'a>, tag: Tag) -> Option<&'a [u8]> {
    let element: AnyRef<'a> = reader.decode().ok()?;
    (element.tag() == tag).then_some(element.value())
}

fn text(value: AnyRef<'_>) -> Option<String> {
    let bytes = value.value();
    match value.tag() {
        Tag::Utf8String | Tag::PrintableString | Tag::Ia5String => {
            String::from_utf8(bytes.to_vec()).ok()
        }
        // OpenSSL writes and reads these as Latin-1.
        Tag::TeletexString => Some(bytes.iter().copied().map(char::from).collect()),
        Tag::BmpString => Some(BmpString::from_ucs2(bytes).ok()?.to_string()),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `CN=ann, O=staff`, each in a set of its own.
    const NAME: &[u8] = b"\x31\x0c\x30\x0a\x06\x03\x55\x04\x03\x0c\x03ann\
        \x31\x0e\x30\x0c\x06\x03\x55\x04\x0a\x13\x05staff";

    #[test]
    fn a_name_has_the_values_of_each_type() {
        assert_eq!(values(NAME, COMMON_NAME).unwrap(), ["ann"]);
        assert_eq!(values(NAME, ORGANIZATION).unwrap(), ["staff"]);
        assert_eq!(values(NAME, &[1]).unwrap(), Vec::<String>::new());
        assert_eq!(values(&[], COMMON_NAME).unwrap(), Vec::<String>::new());
    }

    #[test]
    fn the_encodings_of_older_authorities_are_read() {
        let read = |value: &[u8; 6]| {
            let name = [&b"\x31\x0d\x30\x0b\x06\x03\x55\x04\x03"[..], value].concat();
            values(&name, COMMON_NAME)
        };
        assert_eq!(read(b"\x14\x04Ren\xe9").unwrap(), ["René"]);
        assert_eq!(read(b"\x1e\x04\x01\x41\x00a").unwrap(), ["Ła"]);
        assert_eq!(
            read(b"\x1e\x04\xd8\x00\x00a"),
            None,
            "half of a surrogate pair"
        );
    }

    #[test]
    fn a_name_that_is_cut_off_or_in_another_encoding_has_no_values() {
        for end in 1..NAME.len() {
            if end != 14 {
                assert_eq!(values(&NAME[..end], COMMON_NAME), None, "{end} bytes");
            }
        }
        let mut other = NAME.to_vec();
        // A `UniversalString`.
        other[9] = 28;
        assert_eq!(values(&other, COMMON_NAME), None);
        assert_eq!(values(&other, ORGANIZATION).unwrap(), ["staff"]);
        assert_eq!(values(b"\x31\x89", COMMON_NAME), None);
    }
}
