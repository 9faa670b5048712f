//! The URLs of all pages. They are relative and in one folder, so any path prefix works.

use std::fmt::{self, Display};

use maud::{Output, ToHtml};
use millrace_types::Address;

use crate::query::Query;

/// A page with its query.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Href {
    page: &'static str,
    fields: Vec<(String, String)>,
    /// The id of the element to scroll to; empty for none.
    anchor: &'static str,
}

impl Href {
    pub(crate) fn to(page: &'static str) -> Self {
        Self {
            page,
            fields: Vec::new(),
            anchor: "",
        }
    }

    /// Makes the browser scroll to the element with this id.
    pub(crate) fn at(self, anchor: &'static str) -> Self {
        Self { anchor, ..self }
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

    /// Sets a field whose empty value means something else than its absence.
    pub(crate) fn with_even_empty(self, field: &str, value: &str) -> Self {
        let mut href = self.with(field, "");
        href.fields.push((field.to_owned(), value.to_owned()));
        href
    }

    /// Sets all fields of a query.
    pub(crate) fn keeping(self, query: &Query) -> Self {
        (query.fields()).fold(self, |href, (name, _)| href.with(name, query.text(name)))
    }
}

impl Display for Href {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.page)?;
        if !self.fields.is_empty() {
            let mut query = form_urlencoded::Serializer::new(String::new());
            write!(f, "?{}", query.extend_pairs(&self.fields).finish())?;
        }
        match self.anchor {
            "" => Ok(()),
            anchor => write!(f, "#{anchor}"),
        }
    }
}

impl ToHtml for Href {
    fn append_html_to(&self, output: &mut Output) {
        self.to_string().append_html_to(output);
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

/// One tab of the page of a queue or topic.
pub(crate) fn tab(address: &Address, tab: &str) -> Href {
    object(address).with("tab", tab).at("tabs")
}

pub(crate) fn group(namespace: &str, name: &str) -> Href {
    Href::to("group").with("ns", namespace).with("name", name)
}

pub(crate) fn session(exchange: &Address, client_id: &str) -> Href {
    let href = Href::to("session").with("ns", exchange.namespace());
    href.with("name", exchange.name()).with("id", client_id)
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
