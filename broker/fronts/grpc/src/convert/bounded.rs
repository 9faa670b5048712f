//! Limits the length of errors. A status is sent in the trailers of a call, of which common clients
//! accept 8 KiB. The errors of single entries share an answer that must stay below 4 MiB. Every
//! error that leaves the node is shortened here, because it may contain text of a client.

use millrace_proto::v1;
use millrace_types::Refusal;
use prost::Message as _;

/// Upper bound for the text of an error. A status contains the text three times: once
/// percent-encoded, with three bytes for each byte that is not ASCII, and twice in Base64.
const TEXT_BYTES_MAX: usize = 1_000;
/// Upper bound for one metadata value of an error. An address with its port fits.
const FACT_BYTES_MAX: usize = 300;
/// Upper bound for all metadata of an error.
const FACTS_BYTES_MAX: usize = 1_000;
/// Upper bound for the errors of one answer. Errors beyond it keep their reasons only.
const ERRORS_BYTES_MAX: usize = 2 << 20;

/// Shortens the text and the metadata of a refusal.
pub(crate) fn refusal(mut refusal: Refusal) -> Refusal {
    shorten(&mut refusal.message, TEXT_BYTES_MAX);
    let mut room = FACTS_BYTES_MAX;
    refusal.metadata.retain(|name, value| {
        shorten(value, FACT_BYTES_MAX);
        let left = room.checked_sub(name.len() + value.len());
        room = left.unwrap_or(room);
        left.is_some()
    });
    refusal
}

/// Removes text and metadata from the errors that do not fit into one answer. Their reasons stay.
pub(crate) fn errors<'a>(errors: impl Iterator<Item = &'a mut v1::Error>) {
    let mut room = ERRORS_BYTES_MAX;
    for error in errors {
        if let Some(left) = room.checked_sub(error.encoded_len()) {
            room = left;
        } else {
            error.message = "as the errors before; their texts fill the answer".to_owned();
            error.metadata.clear();
        }
    }
}

/// Limits the errors in the results of a publish.
pub(crate) fn results(mut results: Vec<v1::PublishResult>) -> Vec<v1::PublishResult> {
    use v1::publish_result::Outcome;
    errors(
        results
            .iter_mut()
            .filter_map(|result| match &mut result.outcome {
                Some(Outcome::Refused(error)) => Some(error),
                Some(Outcome::Acknowledged(_)) | None => None,
            }),
    );
    results
}

/// Limits the errors of tags that were not settled.
pub(crate) fn settle_refusals(mut refused: Vec<v1::SettleRefusal>) -> Vec<v1::SettleRefusal> {
    errors(refused.iter_mut().filter_map(|one| one.error.as_mut()));
    refused
}

/// Cuts a text and says how much is missing.
fn shorten(text: &mut String, bytes_max: usize) {
    /// Space for the note at the end.
    const NOTE_BYTES_MAX: usize = 40;
    if text.len() <= bytes_max {
        return;
    }
    let end = text.floor_char_boundary(bytes_max - NOTE_BYTES_MAX);
    let missing = text.len() - end;
    text.truncate(end);
    text.push_str(&format!("… ({missing} bytes more)"));
}

#[cfg(test)]
mod tests {
    use millrace_types::ErrorCode;

    use super::*;
    use crate::convert;

    #[test]
    fn a_long_text_is_cut_and_says_by_how_much() {
        let mut text = "é".repeat(10_000);
        shorten(&mut text, 100);
        assert!(text.len() <= 100);
        assert_eq!(text.matches('é').count(), 30);
        assert!(text.ends_with("… (19940 bytes more)"), "{text}");
    }

    #[test]
    fn errors_of_many_entries_fit_one_answer_and_keep_their_reasons() {
        let text = "x".repeat(TEXT_BYTES_MAX);
        let refused = Refusal::new(ErrorCode::QueueFull, text.clone()).with("limit", "1");
        let all = vec![convert::refused(refused); 10_000];
        let all = results(all);
        let answer = v1::PublishResponse { results: all };
        assert!(answer.encoded_len() < 4 << 20);
        let errors: Vec<&v1::Error> = answer
            .results
            .iter()
            .map(|result| match &result.outcome {
                Some(v1::publish_result::Outcome::Refused(error)) => error,
                other => panic!("{other:?}"),
            })
            .collect();
        assert_eq!(errors[0].message, text);
        assert!(errors.iter().all(|error| error.reason == "QUEUE_FULL"));
        assert!(errors[9_999].message.len() < 100);
    }
}
