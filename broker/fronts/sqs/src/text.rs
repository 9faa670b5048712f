//! The characters that messages of SQS can have: those of XML 1.0, which the older protocol uses.

/// Whether a text has only characters that XML 1.0 allows.
pub(crate) fn is_allowed(text: &str) -> bool {
    text.chars().all(is_in_xml)
}

/// Whether XML 1.0 allows a character.
pub(crate) const fn is_in_xml(c: char) -> bool {
    matches!(c, '\t' | '\n' | '\r' | ' '..='\u{D7FF}' | '\u{E000}'..='\u{FFFD}' | '\u{10000}'..)
}
