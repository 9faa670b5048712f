//! Reads the elements of DER, the encoding of certificates and signing requests. It knows lengths
//! and tags only, and verifies nothing.

/// Tag of a sequence.
pub(super) const SEQUENCE: u8 = 0x30;
/// Tag of an integer.
pub(super) const INTEGER: u8 = 0x02;
/// Tag of a string of bits. Its first byte is the number of unused bits.
pub(super) const BIT_STRING: u8 = 0x03;
/// Tag of a time with two digits for the year.
pub(super) const UTC_TIME: u8 = 0x17;
/// Tag of a time with four digits for the year.
pub(super) const GENERALIZED_TIME: u8 = 0x18;
/// Tag of the version in a certificate.
pub(super) const VERSION: u8 = 0xa0;
/// Tag of the extensions in a certificate.
pub(super) const EXTENSIONS: u8 = 0xa3;
/// Tag of a DNS name among the alternative names.
pub(super) const DNS_NAME: u8 = 0x82;
/// Tag of an IP address among the alternative names.
pub(super) const IP_ADDRESS: u8 = 0x87;

/// Upper bound of the bytes in which a length is written: nothing read here has 16 MiB.
const LENGTH_BYTES_MAX: usize = 3;

/// An element: a tag, a length and the content.
#[derive(Clone, Copy, Debug)]
pub(super) struct Element<'a> {
    pub(super) tag: u8,
    pub(super) content: &'a [u8],
    /// The element with tag and length.
    pub(super) whole: &'a [u8],
}

/// Elements that follow each other.
#[derive(Clone, Copy, Debug)]
pub(super) struct Elements<'a>(pub(super) &'a [u8]);

impl<'a> Elements<'a> {
    /// Reads the next element; `None` at the end, or if it is cut off.
    pub(super) fn next(&mut self) -> Option<Element<'a>> {
        let (tag, rest) = self.0.split_first()?;
        let (first, rest) = rest.split_first()?;
        let (length, rest) = match usize::from(*first) {
            short @ 0..=0x7f => (short, rest),
            long => {
                let digits = long - 0x80;
                if !(1..=LENGTH_BYTES_MAX).contains(&digits) {
                    return None;
                }
                let (digits, rest) = rest.split_at_checked(digits)?;
                let append = |length: usize, digit: &u8| (length << 8) | usize::from(*digit);
                (digits.iter().fold(0, append), rest)
            }
        };
        let (content, rest) = rest.split_at_checked(length)?;
        let whole = &self.0[..self.0.len() - rest.len()];
        self.0 = rest;
        Some(Element {
            tag: *tag,
            content,
            whole,
        })
    }

    /// Reads up to the next element that fits.
    pub(super) fn find(&mut self, fits: impl Fn(&Element<'a>) -> bool) -> Option<Element<'a>> {
        std::iter::from_fn(|| self.next()).find(fits)
    }

    /// Reads the next element, which must have this tag.
    pub(super) fn expect(&mut self, tag: u8) -> Option<Element<'a>> {
        self.next().filter(|element| element.tag == tag)
    }

    /// Reads the next element, a sequence, and returns what is in it.
    pub(super) fn enter(&mut self) -> Option<Elements<'a>> {
        Some(Elements(self.expect(SEQUENCE)?.content))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_element_that_is_cut_off_or_too_long_is_none() {
        let whole = [SEQUENCE, 0x81, 0x02, INTEGER, 0x00, 0xff];
        let mut elements = Elements(&whole);
        assert_eq!(elements.next().unwrap().content, [INTEGER, 0x00]);
        assert!(elements.next().is_none(), "a tag alone");

        for end in 0..5 {
            assert!(Elements(&whole[..end]).next().is_none(), "{end} bytes");
        }
        for length in [&[0x80][..], &[0x84, 0, 0, 0, 0], &[0x83, 0xff, 0xff, 0xff]] {
            let bytes = [&[SEQUENCE][..], length].concat();
            assert!(Elements(&bytes).next().is_none(), "{length:x?}");
        }
    }
}
