//! Gives the fuzz target access to the handshake and the frames.

use super::frames::Unframer;
use super::handshake::reply;

/// Takes the bytes as a request, and as a stream of frames.
///
/// # Panics
/// If a reply repeats a client's line breaks, or the frames depend on where reads end.
pub fn check(bytes: &[u8]) {
    if let Ok(accepted) = reply(bytes, &["https://app.example".to_owned()]) {
        assert_eq!(accepted.lines().count(), 6);
    }
    let unframed = |read_bytes| {
        let (mut unframer, mut payload) = (Unframer::default(), Vec::new());
        for read in bytes.to_vec().chunks_mut(read_bytes) {
            let kept = unframer.unframe(read);
            payload.extend_from_slice(&read[..kept]);
        }
        (payload, unframer.ping, unframer.end)
    };
    assert_eq!(unframed(usize::MAX), unframed(1));
    assert_eq!(unframed(usize::MAX), unframed(7));
}
