//! A subscriber that races a retained publish never ends with the old value.

use crate::facts::DeviceFacts;

pub(super) fn missing(facts: &DeviceFacts) -> Option<String> {
    facts
        .observers
        .iter()
        .find_map(|(observer, (subject, value))| {
            let last = last_value(facts, *subject)?;
            (*value != Some(last)).then(|| {
                format!(
                    "subscriber {observer} of subject {subject} ends with {value:?}, not {last}"
                )
            })
        })
}

/// The last value of a subject; `None` if a publish through another connection may have come later.
fn last_value(facts: &DeviceFacts, subject: u64) -> Option<u64> {
    let values = facts.messages.iter();
    let values = Vec::from_iter(values.filter(|(_, it)| it.retained == Some(subject)));
    let (last, _) = values.last()?;
    let mut each = values.iter().map(|(_, it)| it);
    let is_certain = each.all(|it| it.is_acknowledged && (it.is_routed || !it.is_repeated));
    is_certain.then_some(**last)
}
