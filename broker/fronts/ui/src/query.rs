//! The fields of a query string or of a form's body. A fault in one names the field.

use std::str::FromStr;

use millrace_types::Address;

use crate::reply::Fault;

/// Decoded fields in their order. Of fields with the same name, the first one counts.
#[derive(Clone, Debug, Default)]
pub(crate) struct Query(Vec<(String, String)>);

impl Query {
    /// Reads `application/x-www-form-urlencoded`, without a leading `?`.
    pub(crate) fn parse(encoded: &[u8]) -> Self {
        Self(form_urlencoded::parse(encoded).into_owned().collect())
    }

    /// The value of a field that is there, even an empty one.
    pub(crate) fn get(&self, field: &str) -> Option<&str> {
        let found = self.0.iter().find(|(name, _)| name == field);
        found.map(|(_, value)| value.as_str())
    }

    /// The value of a field; empty if the field is missing.
    pub(crate) fn text(&self, field: &str) -> &str {
        self.get(field).unwrap_or_default()
    }

    /// The value of a field that must not be missing or empty.
    pub(crate) fn required(&self, field: &str) -> Result<&str, Fault> {
        match self.text(field) {
            "" => Err(Fault::field(field, "is missing")),
            value => Ok(value),
        }
    }

    /// A whole number; `None` if the field is missing or empty.
    pub(crate) fn number<T: FromStr>(&self, field: &str) -> Result<Option<T>, Fault> {
        let text = self.text(field).trim();
        let number = (!text.is_empty()).then(|| text.parse::<T>()).transpose();
        number.map_err(|_| Fault::field(field, "is not a whole number in its range"))
    }

    /// A required field such as `queue/NAMESPACE/NAME`.
    pub(crate) fn address(&self, field: &str) -> Result<Address, Fault> {
        let address = self.required(field)?.parse::<Address>();
        address.map_err(|error| Fault::field(field, error))
    }

    /// All names with their values.
    pub(crate) fn fields(&self) -> impl Iterator<Item = (&str, &str)> {
        (self.0.iter()).map(|(name, value)| (name.as_str(), value.as_str()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bad_field_is_named() {
        let query = Query::parse(b"offset=-1&address=queue%2FShop%2Fa&name=");
        let faults = [
            ("offset: ", query.number::<u64>("offset").unwrap_err()),
            ("address: ", query.address("address").unwrap_err()),
            ("name: ", query.required("name").unwrap_err()),
        ];
        for (field, fault) in faults {
            assert_eq!(fault.status, 400);
            assert!(fault.text.starts_with(field), "{fault:?}");
        }
        assert_eq!(query.number::<u64>("name").unwrap(), None);
    }
}
