//! Reads access files. In a file that a person wrote, a field that does not exist is an error,
//! because a misspelt one could leave a queue open or closed. The operator's file may have fields
//! of a newer version, which are ignored.

use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::JSONSchemaProps;
use kube::core::schema::{OptionalEnum, StructuralSchemaRewriter};
use schemars::generate::SchemaSettings;
use schemars::transform::AddNullable;
use serde_json::Value;

use super::AccessFile;
use crate::check::{Values, Violation, fill_defaults, unknown_fields_of};
use crate::documents::{self, Document};
use crate::path::Path;
use crate::{Report, Span};

/// Upper bound for an access file, in bytes. A ConfigMap has no room for more.
const BYTES_MAX: usize = 1 << 20;

/// The author of an access file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Author {
    /// A person. Unknown fields are errors.
    Person,
    /// The operator. Unknown fields are ignored.
    Operator,
}

impl AccessFile {
    /// Reads an access file in YAML or JSON.
    ///
    /// # Errors
    /// A report that names line and field of each error.
    pub fn read(text: &str, author: Author) -> Result<Self, Report> {
        if text.len() > BYTES_MAX {
            let message = format!("{} bytes are more than {BYTES_MAX}", text.len());
            return Err(Report::unreadable(1, message));
        }
        let documents = documents::parse(text)
            .map_err(|error| Report::unreadable(error.line, error.message))?;
        let [document] = documents.as_slice() else {
            let message = format!("has {} YAML documents; want one", documents.len());
            return Err(Report::unreadable(1, message));
        };
        let refuse = |violations| {
            let mut report = Report::default();
            report.refuse(document, violations);
            report
        };
        let violations = violations(document, author);
        if !violations.is_empty() {
            return Err(refuse(violations));
        }
        let file: Self = serde_json::from_value(without_nulls(document.value.clone()))
            .map_err(|error| refuse(vec![Violation::shape(Path::root(), error.to_string())]))?;
        match file.wrong_values() {
            wrong if wrong.is_empty() => Ok(file),
            wrong => Err(refuse(wrong)),
        }
    }

    /// Whether a text is meant as an access file: it is no resource, and has one of these fields.
    #[must_use]
    pub fn is_meant(text: &str) -> bool {
        let documents = documents::parse(text).unwrap_or_default();
        let Some(fields) = documents.first().and_then(|it| it.value.as_object()) else {
            return false;
        };
        let is_resource = fields.contains_key("kind") || fields.contains_key("apiVersion");
        let known = || schema().properties.unwrap_or_default();
        !is_resource && known().keys().any(|name| fields.contains_key(name))
    }

    /// The line of a field such as `users[0].name` in the text of an access file.
    #[must_use]
    pub fn line_of(text: &str, field: &str) -> u64 {
        let (documents, at) = (documents::parse(text), Path::root().relative(field));
        let documents = documents.unwrap_or_default();
        documents.first().map_or(1, |it| it.line_of(&at))
    }

    /// The values that the schema accepts, but that mean nothing.
    fn wrong_values(&self) -> Vec<Violation> {
        let root = Path::root();
        let accounts = root.field("serviceAccounts");
        let spans: [(Path, &Span); 2] = [
            (root.field("failStaticFor"), &self.fail_static_for),
            (
                accounts.field("outageGrace"),
                &self.service_accounts.outage_grace,
            ),
        ];
        let lifetime = self.service_accounts.max_lifetime.iter();
        let lifetime = lifetime.map(|span| (accounts.field("maxLifetime"), span));
        let wrong = spans.into_iter().chain(lifetime).filter_map(|(at, span)| {
            let error = span.duration().err()?;
            Some(Violation::invalid(at, error.to_string()))
        });
        let at = root.field("quotas");
        let quotas = self.quotas.iter().flat_map(|quotas| quotas.problems(&at));
        let quotas = quotas.map(|(at, problem)| Violation::invalid(at, problem));
        wrong.chain(quotas).collect()
    }
}

fn violations(document: &Document, author: Author) -> Vec<Violation> {
    let schema = schema();
    let mut value = document.value.clone();
    // Key sets may have any field. They are checked when the keys are read.
    if let Some(issuers) = value.pointer_mut("/serviceAccounts/issuers") {
        let issuers = issuers.as_array_mut().into_iter().flatten();
        for issuer in issuers.filter_map(Value::as_object_mut) {
            issuer.remove("keys");
        }
    }
    let mut found = Vec::new();
    if author == Author::Person {
        unknown_fields_of(&schema, &value, &Path::root(), &mut found);
    }
    fill_defaults(&schema, &mut value);
    Values::default().check(&schema, &value, &Path::root(), &mut found);
    found.into_iter().map(without_secret).collect()
}

/// Replaces the message about a secret, because some messages show the wrong value.
fn without_secret(violation: Violation) -> Violation {
    let at = violation.at.to_string();
    match at.ends_with(".token") || at.ends_with(".secret") {
        true => Violation::shape(
            violation.at,
            "must be a text in quotes of 1 to 16384 characters",
        ),
        false => violation,
    }
}

/// The schema of the file, in the form that the checks of our resources use.
fn schema() -> JSONSchemaProps {
    let settings = SchemaSettings::openapi3().with(|settings| {
        settings.inline_subschemas = true;
        settings.meta_schema = None;
    });
    let generator = settings
        .with_transform(AddNullable::default())
        .with_transform(StructuralSchemaRewriter)
        .with_transform(OptionalEnum)
        .into_generator();
    let schema = serde_json::to_value(generator.into_root_schema_for::<AccessFile>());
    schema
        .and_then(serde_json::from_value)
        .expect("the schema of a plain type is one of Kubernetes")
}

/// Removes fields that are `null`, which stands for an absent field.
fn without_nulls(value: Value) -> Value {
    match value {
        Value::Object(fields) => {
            let fields = fields.into_iter().filter(|(_, field)| !field.is_null());
            let fields = fields.map(|(name, field)| (name, without_nulls(field)));
            Value::Object(fields.collect())
        }
        Value::Array(items) => items.into_iter().map(without_nulls).collect(),
        plain => plain,
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Decisions, Mode, Verb};
    use super::*;

    const FILE: &str = r#"
mode: Enforce
sameNamespace: Deny
failStaticFor: 12h
serviceAccounts:
  audiences: [millrace.dev/shop/main]
  issuers:
  - issuer: "https://kubernetes.default.svc"
    keys: {keys: [{kty: RSA, use: sig, x5t: unusual}]}
managers: ["system:serviceaccount:ops:admin"]
users:
- {name: billing, token: t0p, groups: [workers], accessKey: {id: AK1, secret: s3cret}}
rights:
- {users: [billing], verbs: [publish, consume], queues: [default/*], topics: [default/orders]}
quotas: {default: {bytes: 10Gi, connections: 500}, namespaces: [{name: shop, bytes: 50Gi}]}
"#;

    #[test]
    fn a_file_is_read_with_its_defaults() {
        let file = AccessFile::read(FILE, Author::Person).unwrap();
        assert_eq!(file.mode, Mode::Enforce);
        assert_eq!(file.decisions, Decisions::File);
        assert_eq!(file.service_accounts.outage_grace, Span::new("4h"));
        assert_eq!(file.rights[0].verbs, [Verb::Publish, Verb::Consume]);
        assert_eq!(file.users[0].token.as_ref().unwrap().reveal(), "t0p");
        let keys = &file.service_accounts.issuers[0].keys;
        assert_eq!(keys["keys"][0]["x5t"], "unusual");
        assert_eq!(
            AccessFile::read("{}", Author::Person).unwrap(),
            AccessFile::default()
        );
    }

    #[test]
    fn a_written_file_is_read_as_it_was() {
        let file = AccessFile::read(FILE, Author::Person).unwrap();
        let text = serde_json::to_string(&file).unwrap();
        assert_eq!(AccessFile::read(&text, Author::Person).unwrap(), file);
    }

    #[test]
    fn an_error_names_its_line_and_field() {
        for (text, line, field) in [
            ("mode: Enforce\nright: []\n", 2, "right"),
            ("mode: Closed\n", 1, "mode"),
            ("rights:\n- {verbs: [read]}\n", 2, "rights[0].verbs[0]"),
            (
                "rights:\n- verbs: [browse]\n  queue: [a/b]\n",
                3,
                "rights[0].queue",
            ),
            ("\nfailStaticFor: 1d\n", 2, "failStaticFor"),
            ("users:\n- {token: a}\n", 2, "users[0].name"),
            ("managers: ops\n", 1, "managers"),
            ("quotas: {default: {byte: 1Gi}}\n", 1, "quotas.default.byte"),
            (
                "quotas:\n  default: {bytes: 10GB}\n",
                2,
                "quotas.default.bytes",
            ),
            (
                "quotas: {default: {connections: 0}}\n",
                1,
                "quotas.default.connections",
            ),
            (
                "quotas:\n  default: {messagesPerSecond: -1}\n",
                2,
                "quotas.default.messagesPerSecond",
            ),
            (
                "quotas:\n  namespaces:\n  - {name: Shop}\n",
                3,
                "quotas.namespaces[0].name",
            ),
            (
                "quotas:\n  namespaces:\n  - {name: a, bytes: 10}\n",
                3,
                "quotas.namespaces[0].bytes",
            ),
            (
                "quotas:\n  namespaces:\n  - {name: a}\n  - {name: a}\n",
                4,
                "quotas.namespaces[1]",
            ),
            ("a: [", 1, ""),
        ] {
            let report = AccessFile::read(text, Author::Person).unwrap_err();
            let problem = &report.errors[0];
            assert_eq!((problem.line, &*problem.field), (line, field), "{report}");
        }
    }

    #[test]
    fn only_the_operator_may_name_fields_of_a_later_version() {
        let text = "mode: Audit\nnewest: {bytes: 1}\nserviceAccounts: {newer: 1}\n";
        AccessFile::read(text, Author::Person).unwrap_err();
        let file = AccessFile::read(text, Author::Operator).unwrap();
        assert_eq!(file.mode, Mode::Audit);
        AccessFile::read("mode: Closed\n", Author::Operator).unwrap_err();
    }

    #[test]
    fn neither_an_error_nor_a_printed_file_has_a_secret() {
        let file = AccessFile::read(FILE, Author::Person).unwrap();
        let printed = format!("{file:?}");
        assert!(!printed.contains("t0p") && !printed.contains("s3cret"));
        for (right, wrong) in [("name: b", "nam: b"), ("t0p", "4711"), ("s3cret", "[4711]")] {
            let wrong = FILE.replace(right, wrong);
            let report = AccessFile::read(&wrong, Author::Person).unwrap_err();
            let report = report.to_string();
            assert!(
                !["t0p", "s3cret", "4711"]
                    .iter()
                    .any(|it| report.contains(it)),
                "{report}"
            );
        }
    }
}
