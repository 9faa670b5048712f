//! Decodes the path and the query of a request. Pure.

use hyper::Uri;
use millrace_types::percent_decoded;

use crate::fault::HttpFault;

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Target {
    /// Without the empty segment after a final slash.
    pub(crate) segments: Vec<String>,
    parameters: Vec<(String, String)>,
}

impl Target {
    /// A plus is a space only in the query.
    pub(crate) fn parse(uri: &Uri) -> Result<Self, HttpFault> {
        let path = uri.path().strip_prefix('/').unwrap_or_default();
        let segments = path.split_terminator('/').map(decode);
        let pairs = uri.query().unwrap_or_default().split_terminator('&');
        let parameters = pairs.map(|pair| {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            Ok((decode(name)?, decode(&value.replace('+', " "))?))
        });
        Ok(Self {
            segments: segments.collect::<Result<_, _>>()?,
            parameters: parameters.collect::<Result<_, HttpFault>>()?,
        })
    }

    /// `None` for a parameter that is missing or empty.
    pub(crate) fn parameter(&self, name: &str) -> Option<&str> {
        let found = self.parameters.iter().find(|it| it.0 == name);
        found.map(|it| &*it.1).filter(|value| !value.is_empty())
    }

    pub(crate) fn is_true(&self, name: &str) -> bool {
        self.parameter(name) == Some("true")
    }
}

fn decode(text: &str) -> Result<String, HttpFault> {
    percent_decoded(text).ok_or_else(|| HttpFault::bad("the URL is not percent-encoded UTF-8"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escapes_are_decoded_once_and_broken_ones_are_refused() {
        let parse = |text: &str| Target::parse(&text.parse().unwrap());
        let target = parse("/api/%2F/a+b%2B%2525/?name=%5Eq+%C3%BC&page=").unwrap();
        assert_eq!(target.segments, ["api", "/", "a+b+%25"]);
        assert_eq!(target.parameter("name"), Some("^q ü"));
        assert_eq!(target.parameter("page"), None);
        for wrong in ["/%", "/%2", "/%zz", "/%ff", "/?a=%+1"] {
            assert!(parse(wrong).is_err(), "{wrong}");
        }
    }
}
