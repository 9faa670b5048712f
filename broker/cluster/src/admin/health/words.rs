//! Numbers, times and names as the evidence of a verdict writes them.

/// Upper bound of a client's text within a sentence.
const TEXT_CHARS_MAX: usize = 200;

/// With a comma between thousands.
pub(super) fn number(value: u64) -> String {
    let digits = value.to_string();
    let mut text = String::new();
    for (at, digit) in digits.chars().enumerate() {
        if at > 0 && (digits.len() - at).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

/// A number with the words for one thing, or with those for any other number.
pub(super) fn counted(value: u64, [one, many]: [&str; 2]) -> String {
    format!("{} {}", number(value), if value == 1 { one } else { many })
}

pub(super) fn span(millis: u64) -> String {
    match millis / 1_000 {
        0 => "under 1 s".to_owned(),
        seconds @ ..120 => format!("{seconds} s"),
        seconds @ ..7_200 => format!("{} min", seconds / 60),
        seconds @ ..172_800 => format!("{} h", seconds / 3_600),
        seconds => format!("{} days", seconds / 86_400),
    }
}

/// Messages in a second.
#[expect(clippy::cast_possible_truncation, reason = "the cast saturates")]
pub(super) fn rate(rate: f64) -> String {
    match rate {
        ..=0.0 => "0".to_owned(),
        ..0.095 => format!("{rate:.2}"),
        ..9.95 => format!("{rate:.1}").replace(".0", ""),
        _ => number(rate.round() as u64),
    }
}

pub(super) fn bytes(bytes: u64) -> String {
    let units = [(1_u64 << 30, "GiB"), (1 << 20, "MiB"), (1 << 10, "KiB")];
    match units.into_iter().find(|(unit, _)| bytes >= *unit) {
        Some((unit, name)) => format!("{:.1} {name}", bytes as f64 / unit as f64),
        None => counted(bytes, ["byte", "bytes"]),
    }
}

/// The usual spelling of a protocol's name.
pub(super) fn protocol(name: &str) -> String {
    match name {
        "grpc" => "gRPC".to_owned(),
        "kafka" => "Kafka".to_owned(),
        name => name.to_uppercase(),
    }
}

/// A text from outside, short and without characters that could control a terminal.
pub(super) fn plain(text: &str) -> String {
    let shown = text.chars().filter(|letter| !letter.is_control());
    shown.take(TEXT_CHARS_MAX).collect()
}
