//! Signatures of requests: version 4 of AWS, with the secret of an access key.
//!
//! Only the headers that the client has signed are checked, and always the request's own body.

mod presigned;

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use hmac::{Hmac, KeyInit as _, Mac as _};
use hyper::header::{AUTHORIZATION, HeaderMap};
use hyper::http::request;
use millrace_cluster::DayKey;
use sha2::{Digest as _, Sha256};

use crate::digest::hex;
use crate::fault::{Fault, Shape};
use crate::names::encode;
pub(crate) use presigned::Presigned;

/// Name of the algorithm, at the beginning of the header.
const ALGORITHM: &str = "AWS4-HMAC-SHA256";
/// Last part of the credential scope, which is the same in every signature.
const TERMINATOR: &str = "aws4_request";
/// Header with the time of the signature.
const DATE: &str = "x-amz-date";
/// Upper bound for the difference between the clocks of client and broker.
const SKEW_MAX: Duration = Duration::from_secs(15 * 60);

/// The body of a request, as far as a signature needs it.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Payload<'a> {
    Bytes(&'a [u8]),
    /// The SHA-256 of a body that was not kept.
    Hash([u8; 32]),
}

/// The signature of a request, from its `Authorization` header or its URL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Signature<'a> {
    /// Id of the access key.
    pub(crate) key: &'a str,
    /// The client's region. Any is accepted.
    pub(crate) region: &'a str,
    date: &'a str,
    service: &'a str,
    signed: &'a str,
    digits: &'a str,
    /// The token of a login, if the URL has it.
    pub(crate) token: Option<&'a str>,
    /// For a presigned URL: the time of the signature, and how long it is valid from then.
    validity: Option<(&'a str, Duration)>,
}

impl<'a> Signature<'a> {
    /// Reads the header; `None` if the request has no signature of this kind.
    pub(crate) fn of(headers: &'a HeaderMap) -> Option<Self> {
        let header = headers.get(AUTHORIZATION)?.to_str().ok()?;
        let fields = header.strip_prefix(ALGORITHM)?.split(',');
        let field = |name: &str| {
            let mut fields = fields.clone();
            fields.find_map(|field| field.trim().strip_prefix(name)?.strip_prefix('='))
        };
        Self::of_fields(field)
    }

    fn of_fields(field: impl Fn(&str) -> Option<&'a str>) -> Option<Self> {
        let mut scope = field("Credential")?.rsplitn(5, '/');
        if scope.next()? != TERMINATOR {
            return None;
        }
        let (service, region, date) = (scope.next()?, scope.next()?, scope.next()?);
        Some(Self {
            key: scope.next()?,
            region,
            date,
            service,
            signed: field("SignedHeaders")?,
            digits: field("Signature")?,
            token: None,
            validity: None,
        })
    }

    /// Checks the signature of a request with the secret of its access key.
    ///
    /// # Errors
    /// `SignatureDoesNotMatch`; `RequestTimeTooSkewed` if the time of the signature differs too
    /// much from the present time.
    pub(crate) fn verify(
        &self,
        secret: &str,
        request: (&request::Parts, Payload<'_>),
        now: SystemTime,
    ) -> Result<(), Fault> {
        let key = mac(format!("AWS4{secret}").as_bytes(), self.date.as_bytes());
        let day = DayKey {
            date: self.date.to_owned(),
            key: key.finalize().into_bytes().into(),
        };
        self.verify_by_day(&[day], request, now)
    }

    /// Like [`Signature::verify`], with the keys that were derived from the secret for some days.
    pub(crate) fn verify_by_day(
        &self,
        days: &[DayKey],
        (head, body): (&request::Parts, Payload<'_>),
        now: SystemTime,
    ) -> Result<(), Fault> {
        let wrong = |text: &str| Err(Fault::new(Shape::SignatureDoesNotMatch, text));
        let time = head.headers.get(DATE).and_then(|time| time.to_str().ok());
        let time = self.validity.map(|(time, _)| time).or(time);
        let Some((time, signed_at)) = time.and_then(|time| Some((time, instant(time)?))) else {
            return wrong("The header X-Amz-Date is missing or is no time.");
        };
        let is_signed = |name| self.signed.split(';').any(|signed| signed == name);
        let covers_time = self.validity.is_some() || is_signed(DATE);
        if !time.starts_with(self.date) || !is_signed("host") || !covers_time {
            return wrong("The signature must cover the headers host and x-amz-date.");
        }
        let (skew, max) = match now.duration_since(signed_at) {
            Ok(age) => (age, self.validity.map_or(SKEW_MAX, |(_, valid)| valid)),
            Err(ahead) => (ahead.duration(), SKEW_MAX),
        };
        if skew > max {
            let text = format!("Signature expired: it is of {time}, more than {max:?} away.");
            return Err(Fault::new(Shape::RequestTimeTooSkewed, text));
        }
        let Self {
            date,
            region,
            service,
            ..
        } = *self;
        let canonical = hex(&Sha256::digest(self.canonical(head, body)));
        let text =
            format!("{ALGORITHM}\n{time}\n{date}/{region}/{service}/{TERMINATOR}\n{canonical}");
        let claimed = unhex(self.digits).unwrap_or_default();
        let is_right = |day: &DayKey| {
            let derive = |key: [u8; 32], part: &str| -> [u8; 32] {
                mac(&key, part.as_bytes()).finalize().into_bytes().into()
            };
            let parts = [region, service, TERMINATOR];
            let key = parts.into_iter().fold(day.key, derive);
            mac(&key, text.as_bytes()).verify_slice(&claimed).is_ok()
        };
        let mut of_date = days.iter().filter(|day| day.date == date).peekable();
        if of_date.peek().is_none() {
            return wrong(&format!(
                "The broker cannot verify signatures of the day {date} with this access key: the \
                 operator has not renewed the key."
            ));
        }
        if of_date.any(is_right) {
            return Ok(());
        }
        wrong(&format!(
            "The signature does not match: the secret is another one, or something on the way has \
             changed the body or one of these headers: {}",
            self.signed
        ))
    }

    /// The canonical request, which is what client and broker sign.
    fn canonical(&self, head: &request::Parts, body: Payload<'_>) -> String {
        let path = escape(head.uri.path());
        let fields = presigned::fields(&head.uri).filter(|(name, _)| name != presigned::SIGNATURE);
        let mut query: Vec<_> = fields
            .map(|(name, value)| [encode(&name), encode(&value)])
            .collect();
        query.sort_unstable();
        let query: Vec<String> = query.iter().map(|field| field.join("=")).collect();
        let mut text = format!("{}\n{path}\n{}\n", head.method, query.join("&"));
        for name in self.signed.split(';') {
            let values = head.headers.get_all(name).iter();
            let values = values.map(|value| {
                let value = String::from_utf8_lossy(value.as_bytes());
                value.split_whitespace().collect::<Vec<_>>().join(" ")
            });
            let values: Vec<String> = values.collect();
            text.push_str(&format!("{name}:{}\n", values.join(",")));
        }
        let body = match body {
            Payload::Bytes(bytes) => hex(&Sha256::digest(bytes)),
            Payload::Hash(hash) => hex(&hash),
        };
        text.push_str(&format!("\n{}\n{body}", self.signed));
        text
    }
}

fn mac(key: &[u8], data: &[u8]) -> Hmac<Sha256> {
    let keyed = Hmac::<Sha256>::new_from_slice(key);
    let mut mac = keyed.expect("HMAC takes keys of any length");
    mac.update(data);
    mac
}

/// Percent-encodes a path that is percent-encoded already, because AWS signatures contain the path
/// encoded twice.
fn escape(path: &str) -> String {
    let parts: Vec<String> = path.split('/').map(encode).collect();
    parts.join("/")
}

fn unhex(text: &str) -> Option<Vec<u8>> {
    let pairs = text.as_bytes().chunks(2);
    let byte = |pair: &[u8]| u8::from_str_radix(std::str::from_utf8(pair).ok()?, 16).ok();
    pairs.map(byte).collect()
}

/// Parses a time like `20261221T125715Z`.
fn instant(text: &str) -> Option<SystemTime> {
    let bytes = text.as_bytes();
    if bytes.len() != 16 || bytes[8] != b'T' || bytes[15] != b'Z' {
        return None;
    }
    let part = |from: usize, to: usize| text.get(from..to)?.parse::<u64>().ok();
    let (year, month, day) = (part(0, 4)?, part(4, 6)?, part(6, 8)?);
    let (hour, minute, second) = (part(9, 11)?, part(11, 13)?, part(13, 15)?);
    if year < 1970 || !(1..=12).contains(&month) || !(1..=31).contains(&day) {
        return None;
    }
    // In this calculation, years begin in March, so that a leap day is the last day of its year.
    let (shifted, months) = if month > 2 {
        (year, month - 3)
    } else {
        (year - 1, month + 9)
    };
    let days = shifted * 365 + shifted / 4 - shifted / 100 + shifted / 400;
    let days = days + (153 * months + 2) / 5 + day - 1;
    // Days from the first of March in the year 0 to the first of January 1970.
    let days = days.checked_sub(719_468)?;
    let seconds = days * 86_400 + hour * 3_600 + minute * 60 + second;
    Some(UNIX_EPOCH + Duration::from_secs(seconds))
}

#[cfg(test)]
mod tests;
