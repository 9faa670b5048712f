//! Presigned URLs, which have their signature among their parameters.

use std::collections::BTreeMap;
use std::time::Duration;

use hyper::Uri;

use super::{ALGORITHM, Signature};
use crate::names::decode;

/// The parameter that a signature does not cover, because it is the signature.
pub(super) const SIGNATURE: &str = "X-Amz-Signature";
/// Longest time for which a URL is valid, as at AWS.
const VALID_MAX: Duration = Duration::from_secs(7 * 24 * 3600);

/// The parameters `X-Amz-NAME` of a URL, by `NAME`.
#[derive(Debug)]
pub(crate) struct Presigned(BTreeMap<String, String>);

impl Presigned {
    /// `None` if the URL has no such parameter.
    pub(crate) fn of(uri: &Uri) -> Option<Self> {
        let own = |(name, value): (String, String)| {
            Some((name.strip_prefix("X-Amz-")?.to_owned(), value))
        };
        let own: BTreeMap<String, String> = fields(uri).filter_map(own).collect();
        (!own.is_empty()).then_some(Self(own))
    }

    /// `None` if a part of the signature is missing or malformed.
    pub(crate) fn signature(&self) -> Option<Signature<'_>> {
        let field = |name: &str| self.0.get(name).map(String::as_str);
        field("Algorithm").filter(|algorithm| *algorithm == ALGORITHM)?;
        let valid = Duration::from_secs(field("Expires")?.parse().ok()?);
        Some(Signature {
            token: field("Security-Token"),
            validity: Some((field("Date")?, valid.min(VALID_MAX))),
            ..Signature::of_fields(field)?
        })
    }
}

/// Names and values of the parameters in a URL, decoded as those of a form.
pub(super) fn fields(uri: &Uri) -> impl Iterator<Item = (String, String)> {
    let fields = uri.query().unwrap_or_default().split('&');
    fields.filter(|field| !field.is_empty()).map(|field| {
        let (name, value) = field.split_once('=').unwrap_or((field, ""));
        (
            decode(&name.replace('+', " ")),
            decode(&value.replace('+', " ")),
        )
    })
}
