//! Decides whether new figures justify a write. Pure.

use millrace_crds::Quantity;

use super::rounded::Figures;

/// A figure that keeps changing is written when it differs by more than one part in this many.
const PARTS: u64 = 4;

/// Whether the figures in status are to be replaced. Figures that have stopped changing are written
/// exactly; others only when they differ by more than 1/[`PARTS`].
pub(super) fn is_worth(shown: &Figures, before: Option<&Figures>, now: &Figures) -> bool {
    if shown == now {
        return false;
    }
    let rests = before == Some(now);
    let texts = shown.texts().into_iter().zip(now.texts());
    rests || texts.into_iter().any(|(shown, now)| is_far(shown, now))
}

fn is_far(shown: &str, now: &str) -> bool {
    let number = |text| Quantity::parse(text).and_then(Quantity::whole);
    let (Some(a), Some(b)) = (number(shown), number(now)) else {
        // One of the figures is an age or unknown, so there is no difference to compute.
        return shown != now;
    };
    (a == 0) != (b == 0) || a.abs_diff(b) > a.max(b) / PARTS
}

#[cfg(test)]
mod tests {
    use millrace_crds::TopicContent;

    use super::*;

    fn holding(messages: &str) -> Figures {
        Figures::Content(TopicContent {
            messages: messages.to_owned(),
            bytes: "1Ki".to_owned(),
            lag: "none".to_owned(),
        })
    }

    #[test]
    fn what_keeps_changing_is_written_when_it_is_far_off_and_what_rests_at_once() {
        for (shown, before, now, expected) in [
            ("100", "100", "100", false),
            ("100", "90", "110", false),
            ("100", "110", "110", true),
            ("100", "90", "140", true),
            ("1.2k", "1.3k", "1.4k", false),
            ("0", "0", "1", true),
            ("1", "1", "0", true),
            ("unknown", "0", "7", true),
        ] {
            let before = holding(before);
            let is_worth = is_worth(&holding(shown), Some(&before), &holding(now));
            assert_eq!(is_worth, expected, "{shown}, then {now}");
        }
    }
}
