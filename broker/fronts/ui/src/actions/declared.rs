//! The declaration of a queue or topic, for the actions that change it or show its YAML.

use hyper::StatusCode;
use maud::{Html, html};
use millrace_cluster::ExchangeOwner;
use millrace_proto::v1;
use millrace_proto::v1::topology_object::Spec;
use millrace_types::Address;

use super::{Target, lacking};
use crate::query::Query;
use crate::reply::Fault;
use crate::text::Lines;
use crate::visit::Visit;

pub(super) struct Declared {
    pub(super) address: Address,
    pub(super) spec: Spec,
    pub(super) summary: v1::Summary,
    /// True for the exchanges `amq.*`, unless YAML declares them.
    pub(super) is_builtin: bool,
}

impl Declared {
    pub(super) async fn read(visit: &Visit<'_>, address: Address) -> Result<Self, Fault> {
        let described = visit
            .cluster
            .describe_object(&visit.caller, &address)
            .await?;
        let spec = described.declared.and_then(|it| it.spec);
        let spec = spec.filter(|_| !matches!(address, Address::DeadLetter { .. }));
        let is_builtin = !address.is_queue()
            && visit.cluster.exchange(&visit.caller, &address).await?.owner
                == ExchangeOwner::Builtin;
        Ok(Self {
            is_builtin,
            spec: spec.ok_or_else(|| Fault::field("address", "has no declaration of its own"))?,
            summary: described.summary.unwrap_or_default(),
            address,
        })
    }

    /// The place to change, if YAML owns the object.
    pub(super) fn owner(&self) -> Option<&'static str> {
        match self.summary.declared_by() {
            _ if self.is_builtin => None,
            v1::DeclaredBy::Resource => Some("A Kubernetes resource"),
            v1::DeclaredBy::File => Some("A topology file"),
            v1::DeclaredBy::Client | v1::DeclaredBy::Unspecified => None,
        }
    }

    pub(super) fn is_exchange(&self) -> bool {
        matches!(&self.spec, Spec::Topic(spec) if spec.exchange.is_some())
    }

    pub(super) fn bindings(&mut self) -> &mut Vec<v1::Binding> {
        match &mut self.spec {
            Spec::Queue(spec) => &mut spec.bindings,
            Spec::Topic(spec) => &mut spec.bindings,
        }
    }

    /// The YAML after a change of `bindings`.
    pub(super) fn rebound(&self) -> Result<Html, Fault> {
        let advice = format!(
            "{} declares it, so nothing was changed. Change spec.bindings there like this, and \
             keep its metadata and clusterRef.",
            self.owner().unwrap_or("YAML")
        );
        yaml(&self.address, &self.spec, "Commit this YAML", &advice)
    }
}

pub(super) fn yaml(
    address: &Address,
    spec: &Spec,
    title: &str,
    advice: &str,
) -> Result<Html, Fault> {
    let text = millrace_front::resource_yaml(address, spec, &[]);
    let text = text.map_err(|it| Fault::new(StatusCode::INTERNAL_SERVER_ERROR, it.to_string()))?;
    Ok(html! {
        section id="yaml" {
            header { h2 { (title) } }
            div.pad { p { (advice) } pre { (Lines(&text)) } }
        }
    })
}

/// Refuses a form that the visitor could not send.
pub(super) async fn require_right(visit: &Visit<'_>, address: &Address) -> Result<(), Fault> {
    match visit
        .cluster
        .would_let_declare(&visit.caller, address)
        .await
    {
        true => Ok(()),
        false => Err(lacking("declare", &Target::of(address))),
    }
}

/// The address of the object that a field names. `kind` is `queue` or `topic`.
pub(super) fn typed(
    form: &Query,
    field: &str,
    kind: &str,
    namespace: &str,
) -> Result<Address, Fault> {
    let escaped = |part: &str| part.trim().replace('%', "%25").replace('/', "%2F");
    let (namespace, name) = (escaped(namespace), escaped(form.required(field)?));
    let address = format!("{kind}/{namespace}/{name}").parse::<Address>();
    address.map_err(|error| Fault::field(field, error))
}

/// A text field with what the person has typed. It is required unless it has a `default`.
pub(super) fn input(form: &Query, name: &str, label: &str, default: Option<&str>) -> Html {
    html! {
        label {
            (label)
            input name=(name) value=(form.text(name)) placeholder=[default]
                required[default.is_none()] autocapitalize="off" spellcheck="false";
        }
    }
}

/// A choice among values with their labels.
pub(super) fn choice(form: &Query, name: &str, label: &str, options: &[(&str, &str)]) -> Html {
    html! {
        label for=(name) { (label) }
        select id=(name) name=(name) {
            @for (value, words) in options {
                option value=(value) selected[form.text(name) == *value] { (words) }
            }
        }
    }
}
