//! Numbers, sizes and times as people read them. Times are in UTC.

use jiff::Timestamp;

/// A whole number with commas between the thousands.
pub(crate) fn count(number: u64) -> String {
    grouped(&number.to_string())
}

/// A number with its noun, such as `1 queue` or `1,200 queues`.
pub(crate) fn counted(number: u64, noun: &str) -> String {
    let ending = if number == 1 { "" } else { "s" };
    format!("{} {noun}{ending}", count(number))
}

/// Messages in a second. Only a rate of nothing is `0`.
pub(crate) fn rate(rate: f64) -> String {
    if !rate.is_finite() {
        "?".to_owned()
    } else if rate <= 0.0 {
        "0".to_owned()
    } else if rate < 0.095 {
        "<0.1".to_owned()
    } else if rate < 9.95 {
        tenths(rate)
    } else {
        grouped(&format!("{rate:.0}"))
    }
}

/// A number for the axis of a chart, such as `0.5` or `12k`.
pub(crate) fn compact(number: f64) -> String {
    let units = [(1e12, "T"), (1e9, "G"), (1e6, "M"), (1e3, "k")];
    let unit = units.into_iter().find(|(size, _)| number >= *size);
    let (size, unit) = unit.unwrap_or((1.0, ""));
    format!("{}{unit}", tenths(number / size))
}

pub(crate) fn bytes(bytes: u64) -> String {
    let units = [(40, "TiB"), (30, "GiB"), (20, "MiB"), (10, "KiB")];
    match units.into_iter().find(|(bits, _)| bytes >> *bits > 0_u64) {
        Some((bits, unit)) => format!("{} {unit}", tenths(bytes as f64 / 2_f64.powi(bits))),
        None => counted(bytes, "byte"),
    }
}

/// A length of time in its largest unit, rounded down.
pub(crate) fn span(seconds: i64) -> String {
    match seconds {
        ..1 => "<1 s".to_owned(),
        1..120 => format!("{seconds} s"),
        120..7_200 => format!("{} min", seconds / 60),
        7_200..172_800 => format!("{} h", seconds / 3_600),
        _ => format!("{} days", seconds / 86_400),
    }
}

/// The time that has passed since a moment.
pub(crate) fn age(since: prost_types::Timestamp) -> String {
    let millis = since.seconds.saturating_mul(1_000);
    let millis = millis.saturating_add(i64::from(since.nanos) / 1_000_000);
    span(Timestamp::now().as_millisecond().saturating_sub(millis) / 1_000)
}

/// `14:02`, from seconds since 1970.
pub(crate) fn minute(seconds: i64) -> String {
    written(seconds, "%H:%M")
}

/// `14:02:07` for a moment of today, and `2026-03-01 14:02` for others.
pub(crate) fn moment(at: prost_types::Timestamp) -> String {
    let today = Timestamp::now().as_second().div_euclid(86_400);
    match at.seconds.div_euclid(86_400) == today {
        true => written(at.seconds, "%H:%M:%S"),
        false => written(at.seconds, "%Y-%m-%d %H:%M"),
    }
}

/// `2026-03-01 14:02:07.250 UTC`.
pub(crate) fn exact(at: prost_types::Timestamp) -> String {
    let second = written(at.seconds, "%Y-%m-%d %H:%M:%S");
    format!("{second}.{:03} UTC", at.nanos / 1_000_000)
}

fn written(seconds: i64, pattern: &str) -> String {
    match Timestamp::from_second(seconds) {
        Ok(time) => time.strftime(pattern).to_string(),
        Err(_) => format!("{seconds} s after 1970"),
    }
}

fn tenths(number: f64) -> String {
    let text = format!("{number:.1}");
    text.strip_suffix(".0").unwrap_or(&text).to_owned()
}

fn grouped(digits: &str) -> String {
    let mut text = String::new();
    for (index, digit) in digits.chars().enumerate() {
        if index > 0 && (digits.len() - index).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_short_and_a_small_rate_is_not_zero() {
        assert_eq!([0, 999, 1_234_567].map(count), ["0", "999", "1,234,567"]);
        let rates = [0.0, 0.01, 0.5, 3.0, 9.96, 2_050.4, f64::NAN];
        let shown = ["0", "<0.1", "0.5", "3", "10", "2,050", "?"];
        assert_eq!(rates.map(rate), shown);
        assert_eq!([0.5, 12_000.0, 2.5e6].map(compact), ["0.5", "12k", "2.5M"]);
        assert_eq!(
            [1, 1_536, 1 << 30].map(bytes),
            ["1 byte", "1.5 KiB", "1 GiB"]
        );
    }

    #[test]
    fn any_time_can_be_shown() {
        let spans = ["<1 s", "119 s", "18 min", "2 h", "3 days"];
        assert_eq!([-5, 119, 1_100, 7_200, 300_000].map(span), spans);
        let at = |seconds| prost_types::Timestamp {
            seconds,
            nanos: 250_000_000,
        };
        assert_eq!(exact(at(86_461)), "1970-01-02 00:01:01.250 UTC");
        assert_eq!(moment(at(86_461)), "1970-01-02 00:01");
        assert!(moment(at(i64::MAX)).ends_with("after 1970"));
        assert_eq!(age(at(i64::MAX)), "<1 s");
    }
}
