//! Reads messages from stdin: the whole input as one message, or one message per line. Byte order
//! marks, UTF-16 and Windows line ends are recognised.

use std::io::{self, BufRead, BufReader, Read};

use encoding_rs_io::DecodeReaderBytes;
use tokio::sync::mpsc;

/// Number of lines that are read in advance: enough to fill the next batch while one is being sent.
const LINES_WAITING_MAX: usize = 4096;
/// Upper bound for a message, the same as for servers.
pub(crate) const MESSAGE_BYTES_MAX: usize = 16 << 20;
/// Byte order marks, which Windows programs and spreadsheets write at the beginning of a text.
const UTF8: &[u8] = &[0xef, 0xbb, 0xbf];
const UTF16: [&[u8]; 2] = [&[0xff, 0xfe], &[0xfe, 0xff]];
const UTF32: &[u8] = &[0xff, 0xfe, 0, 0];

/// Reads the lines of stdin, without their line ends. The channel ends after the last line or an
/// error.
pub(crate) fn lines(bytes_max: usize) -> mpsc::Receiver<io::Result<Vec<u8>>> {
    let (sender, lines) = mpsc::channel(LINES_WAITING_MAX);
    // Reading stdin blocks and cannot be cancelled. The process may end while this thread still
    // runs.
    std::thread::spawn(move || {
        let mut text = match Lines::open(io::stdin().lock(), bytes_max) {
            Ok(text) => text,
            Err(error) => {
                // Sending fails if the receiver is gone, and then nobody needs the error.
                sender.blocking_send(Err(error)).ok();
                return;
            }
        };
        loop {
            let line = text.next();
            let is_last = !matches!(line, Ok(Some(_)));
            if let Some(line) = line.transpose()
                && sender.blocking_send(line).is_err()
            {
                return;
            }
            if is_last {
                return;
            }
        }
    });
    lines
}

/// Splits a text into lines. A byte order mark is skipped, UTF-16 is converted to UTF-8, and if the
/// first line ends with `\r
/// `, all lines do.
struct Lines<R> {
    text: BufReader<R>,
    bytes_max: usize,
    /// The line end of this text; `None` before the first line was read.
    end: Option<&'static [u8]>,
}

impl<'a> Lines<Box<dyn Read + 'a>> {
    fn open(mut input: impl Read + 'a, bytes_max: usize) -> io::Result<Self> {
        let start = start(&mut input)?;
        let is_utf16 = UTF16.iter().any(|mark| start.starts_with(mark));
        if start.starts_with(UTF32) || (!is_utf16 && has_zeros(&start)) {
            let text = "this is UTF-16 without a byte order mark, or UTF-32; convert it first, \
                        such as with `iconv -f UTF-16LE -t UTF-8`";
            return Err(io::Error::new(io::ErrorKind::InvalidData, text));
        }
        let text: Box<dyn Read + 'a> = if is_utf16 {
            Box::new(DecodeReaderBytes::new(io::Cursor::new(start).chain(input)))
        } else {
            let text = start.strip_prefix(UTF8).unwrap_or(&start).to_vec();
            Box::new(io::Cursor::new(text).chain(input))
        };
        Ok(Self {
            text: BufReader::new(text),
            bytes_max,
            end: None,
        })
    }
}

impl<R: Read> Lines<R> {
    fn next(&mut self) -> io::Result<Option<Vec<u8>>> {
        let mut line = Vec::new();
        // The line end does not count towards the limit.
        let limit = self.bytes_max as u64 + 2;
        let text = self.text.by_ref();
        if text.take(limit).read_until(b'\n', &mut line)? == 0 {
            return Ok(None);
        }
        let end = *self.end.get_or_insert(match line.ends_with(b"\r\n") {
            true => &b"\r\n"[..],
            false => &b"\n"[..],
        });
        let end = if line.ends_with(end) { end } else { &b"\n"[..] };
        if line.ends_with(end) {
            line.truncate(line.len() - end.len());
        }
        if line.len() > self.bytes_max {
            let text = format!("a line is longer than {} bytes", self.bytes_max);
            return Err(io::Error::new(io::ErrorKind::InvalidData, text));
        }
        Ok(Some(line))
    }
}

/// Reads the first bytes, until they show whether there is a byte order mark. Does not wait for
/// more, which may arrive much later.
fn start(input: &mut impl Read) -> io::Result<Vec<u8>> {
    let mut start = Vec::new();
    let mut buffer = [0; 4096];
    loop {
        let count = input.read(&mut buffer)?;
        start.extend_from_slice(&buffer[..count]);
        let is_open = |mark: &&[u8]| start.len() < mark.len() && mark.starts_with(&start);
        if count == 0 || ![UTF8, UTF16[0], UTF16[1]].iter().any(is_open) {
            return Ok(start);
        }
    }
}

/// Whether every second byte of the first line is zero. That is a sign of UTF-16, for most
/// languages.
fn has_zeros(start: &[u8]) -> bool {
    const PAIRS_MIN: usize = 2;
    let line = start.split(|byte| *byte == b'\n').next().unwrap_or(start);
    let (pairs, _) = line.as_chunks::<2>();
    let are = |place: usize| {
        pairs
            .iter()
            .all(|pair| pair[place] == 0 && pair[1 - place] != 0)
    };
    pairs.len() >= PAIRS_MIN && (are(0) || are(1))
}

/// Reads stdin as one message, without any conversion: it may be binary.
pub(crate) fn whole() -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    let limit = MESSAGE_BYTES_MAX as u64 + 1;
    io::stdin().lock().take(limit).read_to_end(&mut bytes)?;
    let invalid = |text: String| io::Error::new(io::ErrorKind::InvalidData, text);
    if bytes.is_empty() {
        let text = "it is empty; --message '' sends an empty message";
        return Err(invalid(text.to_owned()));
    }
    if bytes.len() > MESSAGE_BYTES_MAX {
        return Err(invalid(format!(
            "it has more than {MESSAGE_BYTES_MAX} bytes; --lines sends each line as a message"
        )));
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lines(input: &[u8]) -> io::Result<Vec<String>> {
        let mut lines = Lines::open(input, 20)?;
        let mut texts = Vec::new();
        while let Some(line) = lines.next()? {
            texts.push(String::from_utf8(line).unwrap());
        }
        Ok(texts)
    }

    fn utf16(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(bytes).collect()
    }

    #[test]
    fn lines_lose_their_ends_and_nothing_else() {
        assert_eq!(
            lines(b"one\n\ntwo\r\n three").unwrap(),
            ["one", "", "two\r", " three"]
        );
        assert!(lines(b"").unwrap().is_empty());
    }

    #[test]
    fn the_first_line_says_how_lines_end() {
        assert_eq!(
            lines(b"one\r\n\r\ntwo\nthree").unwrap(),
            ["one", "", "two", "three"]
        );
    }

    #[test]
    fn a_byte_order_mark_is_no_part_of_a_message() {
        assert_eq!(lines(b"\xef\xbb\xbfone\ntwo\n").unwrap(), ["one", "two"]);
    }

    #[test]
    fn utf16_is_read_by_its_mark_and_refused_without() {
        for bytes in [u16::to_le_bytes, u16::to_be_bytes] {
            let text = utf16("\u{feff}Zoë\r\n語\r\n", bytes);
            assert_eq!(lines(&text).unwrap(), ["Zoë", "語"]);
            let error = lines(&utf16("order 1\r\n", bytes)).unwrap_err();
            assert!(error.to_string().contains("UTF-16"), "{error}");
        }
    }

    #[test]
    fn a_line_without_an_end_in_sight_is_an_error() {
        assert_eq!(lines(&[b'x'; 20]).unwrap()[0].len(), 20);
        assert!(lines(&[b'x'; 21]).is_err());
        assert!(lines(&[b'x'; 100]).is_err());
    }
}
