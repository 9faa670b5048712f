//! Requests with up to ten entries, each of which has its own result.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use crate::call::Call;
use crate::fault::{Fault, Shape};

/// Upper bound for the entries of a batch.
const ENTRIES_MAX: usize = 10;
/// Longest id of an entry.
const ID_CHARS_MAX: usize = 80;

/// Checks the number of entries in a batch, and their ids. `entry` is the name of their type in
/// SQS.
pub(crate) fn check<'a>(
    entry: &str,
    ids: impl ExactSizeIterator<Item = &'a str>,
) -> Result<(), Fault> {
    check_count(entry, ids.len())?;
    let mut seen = BTreeSet::new();
    for id in ids {
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || c == '-' || c == '_';
        if !(1..=ID_CHARS_MAX).contains(&id.len()) || !id.chars().all(is_allowed) {
            return Err(invalid_id());
        }
        if !seen.insert(id) {
            return Err(repeated(id));
        }
    }
    Ok(())
}

/// As `check`, for entries with an id and a receipt handle. Clients use message ids here, and those
/// of other protocols have any form, and may repeat.
pub(crate) fn check_handles(entry: &str, entries: &[(String, String)]) -> Result<(), Fault> {
    check_count(entry, entries.len())?;
    let mut seen = BTreeSet::new();
    entries.iter().try_for_each(|it| match seen.insert(it) {
        _ if it.0.is_empty() => Err(invalid_id()),
        true => Ok(()),
        false => Err(repeated(&it.0)),
    })
}

fn invalid_id() -> Fault {
    let text = "A batch entry id can only contain alphanumeric characters, hyphens and \
                underscores. It can be at most 80 letters long.";
    Fault::new(Shape::InvalidBatchEntryId, text)
}

fn repeated(id: &str) -> Fault {
    let text = format!("Id {id} repeated.");
    Fault::new(Shape::BatchEntryIdsNotDistinct, text)
}

fn check_count(entry: &str, count: usize) -> Result<(), Fault> {
    if count == 0 {
        let text = format!("There should be at least one {entry} in the request.");
        return Err(Fault::new(Shape::EmptyBatchRequest, text));
    }
    if count > ENTRIES_MAX {
        let text = format!(
            "Maximum number of entries per request are {ENTRIES_MAX}. You have sent {count}."
        );
        return Err(Fault::new(Shape::TooManyEntriesInBatchRequest, text));
    }
    Ok(())
}

/// Encodes the results of a batch, and counts its failed entries as refusals.
///
/// # Errors
/// As for [`results`]. Then the request is refused, and not its entries.
pub(crate) fn answer(
    call: &Call,
    entries: Vec<(String, Result<Value, Fault>)>,
) -> Result<Value, Fault> {
    let faults = entries.iter().filter_map(|(_, it)| it.as_ref().err());
    let reasons: Vec<_> = faults.map(|fault| fault.reason).collect();
    let content = results(entries)?;
    for reason in reasons {
        call.link.count_refusals(reason, 1);
    }
    Ok(content)
}

/// Encodes the results of a batch. A list without entries is left out, as SQS does.
///
/// # Errors
/// If no entry succeeded, and the queue has no leader: then the whole batch can be repeated.
fn results(results: Vec<(String, Result<Value, Fault>)>) -> Result<Value, Fault> {
    let mut faults = results
        .iter()
        .filter_map(|(_, result)| result.as_ref().err());
    if let Some(fault) = faults.find(|fault| fault.lacks_leader)
        && results.iter().all(|(_, result)| result.is_err())
    {
        return Err(fault.clone());
    }
    let (mut successful, mut failed) = (Vec::new(), Vec::new());
    for (id, result) in results {
        match result {
            Ok(mut content) => {
                if content.is_null() {
                    content = json!({});
                }
                content["Id"] = id.into();
                successful.push(content);
            }
            Err(fault) => failed.push(json!({
                "Id": id,
                "SenderFault": fault.shape.is_of_sender(),
                "Code": fault.shape.parts().1,
                "Message": fault.message,
            })),
        }
    }
    let mut content = json!({});
    for (name, list) in [("Successful", successful), ("Failed", failed)] {
        if !list.is_empty() {
            content[name] = list.into();
        }
    }
    Ok(content)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_has_up_to_ten_entries_with_their_own_ids() {
        let shape = |ids: &[&str]| check("Entry", ids.iter().copied()).map_err(|fault| fault.shape);
        assert_eq!(shape(&["a", "b-_1"]), Ok(()));
        assert_eq!(shape(&[]), Err(Shape::EmptyBatchRequest));
        assert_eq!(shape(&["a"; 11]), Err(Shape::TooManyEntriesInBatchRequest));
        assert_eq!(shape(&["a", "a"]), Err(Shape::BatchEntryIdsNotDistinct));
        for wrong in ["", "a b", &"x".repeat(81)] {
            assert_eq!(shape(&[wrong]), Err(Shape::InvalidBatchEntryId));
        }
    }

    #[test]
    fn each_entry_has_its_result() {
        let fault = Fault::missing("MessageBody");
        let content = results(vec![
            ("a".into(), Ok(Value::Null)),
            ("b".into(), Err(fault.clone())),
        ])
        .unwrap();
        assert_eq!(content["Successful"], json!([{"Id": "a"}]));
        assert_eq!(content["Failed"][0]["Code"], "MissingParameter");
        assert_eq!(content["Failed"][0]["SenderFault"], true);
        assert!(results(Vec::new()).unwrap().get("Failed").is_none());

        let early = Fault {
            lacks_leader: true,
            ..fault.clone()
        };
        let failed = vec![("a".into(), Err(fault)), ("b".into(), Err(early.clone()))];
        assert_eq!(results(failed), Err(early));
    }
}
