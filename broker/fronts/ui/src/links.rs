//! The URLs of all pages. They are relative and in one folder, so any path prefix works.

use std::fmt::{self, Display};

use maud::Render;
use millrace_types::Address;

use crate::query::Query;

/// A page with its query.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Href {
    page: &'static str,
    fields: Vec<(String, String)>,
}

impl Href {
    pub(crate) fn to(page: &'static str) -> Self {
        let fields = Vec::new();
        Self { page, fields }
    }

    /// Sets a field. An empty value removes it.
    pub(crate) fn with(mut self, field: &str, value: impl Display) -> Self {
        let value = value.to_string();
        self.fields.retain(|(name, _)| name != field);
        if !value.is_empty() {
            self.fields.push((field.to_owned(), value));
        }
        self
    }

    /// Sets all fields of a query.
    pub(crate) fn keeping(self, query: &Query) -> Self {
        (query.fields()).fold(self, |href, (name, _)| href.with(name, query.text(name)))
    }
}

impl Display for Href {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.fields.is_empty() {
            return f.write_str(self.page);
        }
        let mut query = form_urlencoded::Serializer::new(String::new());
        let query = query.extend_pairs(&self.fields).finish();
        write!(f, "{}?{query}", self.page)
    }
}

impl Render for Href {
    fn render_to(&self, buffer: &mut String) {
        self.to_string().render_to(buffer);
    }
}

/// The page of a queue or topic. A dead-letter queue is a tab of its queue.
pub(crate) fn object(address: &Address) -> Href {
    let page = if address.is_queue() { "queue" } else { "topic" };
    let href = Href::to(page).with("ns", address.namespace());
    let href = href.with("name", address.name());
    match address {
        Address::DeadLetter { .. } => href.with("tab", "dead"),
        Address::Queue { .. } | Address::Topic { .. } => href,
    }
}

pub(crate) fn group(namespace: &str, name: &str) -> Href {
    Href::to("group").with("ns", namespace).with("name", name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_name_survives_its_link() {
        let name = "a/b&c=\"<d> #%";
        let address = Address::Queue {
            namespace: "shop".to_owned(),
            name: name.to_owned(),
        };
        let href = object(&address).to_string();
        let query = href.strip_prefix("queue?").unwrap();
        assert_eq!(Query::parse(query.as_bytes()).text("name"), name);
        assert!(!query.contains(['/', '"', '<', '#']), "{query}");
    }
}
