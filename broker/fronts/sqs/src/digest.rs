//! The MD5 sums that SDKs check. If a sum is wrong, the SDK discards the message.

use std::collections::BTreeMap;

use md5::{Digest as _, Md5};

use crate::attribute::{Attribute, Content};

/// Marks a text in the sum of attributes.
const TEXT: u8 = 1;
/// Marks bytes in the sum of attributes.
const BINARY: u8 = 2;

/// MD5 of a message's body, in hexadecimal digits.
pub(crate) fn of_body(body: &str) -> String {
    hex(&Md5::digest(body))
}

/// MD5 of attributes, in order of their names; `None` without attributes.
pub(crate) fn of_attributes(attributes: &BTreeMap<String, Attribute>) -> Option<String> {
    if attributes.is_empty() {
        return None;
    }
    let mut sum = Md5::new();
    for (name, attribute) in attributes {
        put(&mut sum, name.as_bytes());
        put(&mut sum, attribute.data_type.as_bytes());
        match &attribute.content {
            Content::Text(text) => {
                sum.update([TEXT]);
                put(&mut sum, text.as_bytes());
            }
            Content::Binary(bytes) => {
                sum.update([BINARY]);
                put(&mut sum, bytes);
            }
        }
    }
    Some(hex(&sum.finalize()))
}

/// Adds bytes to a sum, preceded by their length.
fn put(sum: &mut Md5, bytes: &[u8]) {
    let length = u32::try_from(bytes.len()).unwrap_or(u32::MAX);
    sum.update(length.to_be_bytes());
    sum.update(bytes);
}

/// Lower-case hexadecimal digits.
pub(crate) fn hex(bytes: &[u8]) -> String {
    let digits = bytes.iter().flat_map(|byte| [byte >> 4, byte & 0x0f]);
    let digits = digits.filter_map(|digit| char::from_digit(digit.into(), 16));
    digits.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sums that SQS itself answered, as recorded by the tests of LocalStack and of Moto.
    #[test]
    fn sums_are_those_of_sqs() {
        assert_eq!(of_body("test"), "098f6bcd4621d373cade4e832627b4f6");
        let text = |data_type: &str, text: &str| Attribute {
            data_type: data_type.into(),
            content: Content::Text(text.into()),
        };
        let number = [(
            "timestamp".to_owned(),
            text("Number.java.lang.Long", "1493147359900"),
        )];
        assert_eq!(
            of_attributes(&number.into()).unwrap(),
            "2e2e4876d8e0bd6b8c2c8f556831c349"
        );
        assert_eq!(of_attributes(&BTreeMap::new()), None);
    }
}
