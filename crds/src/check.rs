//! Validates YAML like a strict API server, without needing one: it accepts the same documents,
//! names the same wrong fields and fills in the same defaults. In addition, it reports what brokers
//! would refuse about all documents together.
//!
//! All rules are read from the published schema, so there is only one set of them. Problems between
//! resources, such as a queue bound to a missing topic, are only warnings: in Kubernetes, too, the
//! topic may be created later.

mod defaults;
mod limits;
mod metadata;
mod names;
mod references;
mod report;
mod rules;
mod text;
mod unknown;
mod values;
mod violation;

use std::collections::HashMap;

use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::JSONSchemaProps;
use serde_json::{Map, Value};

pub use metadata::is_qualified;
pub use report::{Problem, Report};

pub(crate) use defaults::fill as fill_defaults;
pub(crate) use unknown::find as unknown_fields_of;

use crate::documents::{self, Document};
use crate::path::Path;
use crate::{GROUP, VERSION, crds};
use rules::Rules;
pub(crate) use values::Values;
use violation::Kind;
pub(crate) use violation::Violation;

/// Namespace of resources that name none.
pub const DEFAULT_NAMESPACE: &str = "default";

/// Checks the resources in a text with any number of YAML documents. Resources that name no
/// namespace are placed in `namespace`. For many texts, [`Checker`] is faster.
#[must_use]
pub fn check(yaml: &str, namespace: &str) -> Report {
    Checker::new().check(yaml, namespace)
}

/// The published definitions, with the patterns and rules that were compiled so far. Compiling
/// takes most of the time of a check.
pub struct Checker {
    schemas: HashMap<String, JSONSchemaProps>,
    values: Values,
    rules: Rules,
}

impl Default for Checker {
    fn default() -> Self {
        Self::new()
    }
}

impl Checker {
    /// Reads the definitions. Patterns and rules are compiled when a resource needs them.
    #[must_use]
    pub fn new() -> Self {
        let schemas = crds().into_iter().filter_map(|mut crd| {
            let schema = crd.spec.versions.pop()?.schema?.open_api_v3_schema?;
            Some((crd.spec.names.kind, schema))
        });
        Self {
            schemas: schemas.collect(),
            values: Values::default(),
            rules: Rules::new(),
        }
    }

    /// Does the same as the function [`check`].
    #[must_use]
    pub fn check(&mut self, yaml: &str, namespace: &str) -> Report {
        let documents = match documents::parse(yaml) {
            Ok(documents) => documents,
            Err(error) => return Report::unreadable(error.line, error.message),
        };
        let mut report = Report::default();
        let mut accepted = Vec::new();
        for document in documents.into_iter().flat_map(Document::into_resources) {
            match self.document(&document, namespace) {
                Ok(object) => accepted.push((document, object)),
                Err(violations) => report.refuse(&document, violations),
            }
        }
        report.errors.extend(limits::exceeded(&accepted));
        report.errors.extend(names::taken(&accepted));
        report.text_warnings = text::warnings(&accepted);
        report.warnings = report.text_warnings.clone();
        report.warnings.extend(references::warnings(&accepted));
        report.warnings.sort_by_key(|warning| warning.line);
        report.objects = references::last_of_each(accepted);
        report
    }

    /// Returns the resource with its defaults filled in, or its errors. Checking stops at the same
    /// point as in the API server: a document with a wrong type has only that error, unknown fields
    /// end the check, and rules are evaluated only for values of the right shape.
    fn document(&mut self, document: &Document, namespace: &str) -> Result<Value, Vec<Violation>> {
        let mut object = document.value.clone();
        let schema = self.schema(&object).map_err(|violation| vec![violation])?;
        if let Some(violation) = metadata::unreadable(&object["metadata"]) {
            return Err(vec![violation]);
        }
        let mut found = metadata::unknown(&object["metadata"]);
        unknown_fields(schema, &object, &mut found);
        stop_at(found)?;

        let fields = object.as_object_mut().ok_or_else(Vec::new)?;
        // Only the operator writes status. The API server drops it from a resource that is created.
        fields.remove("status");
        let metadata = fields
            .entry("metadata")
            .or_insert_with(|| Map::new().into());
        if metadata.is_null() {
            *metadata = Map::new().into();
        }
        if metadata["namespace"].as_str().is_none_or(str::is_empty) {
            metadata["namespace"] = namespace.into();
        }
        let mut found = metadata::check(metadata);
        let schema = &self.schemas[object["kind"].as_str().unwrap_or_default()];
        defaults::fill(schema, &mut object);
        self.values
            .check(schema, &object, &Path::root(), &mut found);
        if found
            .iter()
            .all(|violation| violation.kind == Kind::Invalid)
        {
            self.rules.check(schema, &object, &Path::root(), &mut found);
        }
        found.extend(text::wrong_selectors(&object));
        found.extend(text::wrong_pattern(&object));
        stop_at(found)?;
        if let Some(fields) = object.as_object_mut() {
            fields.remove("status");
        }
        Ok(object)
    }

    fn schema(&self, object: &Value) -> Result<&JSONSchemaProps, Violation> {
        let root = Path::root();
        if !object.is_object() {
            return Err(Violation::shape(root, "a resource is a mapping"));
        }
        let expected = format!("{GROUP}/{VERSION}");
        if object["apiVersion"] != *expected {
            let message = format!("must be {expected}, not {}", object["apiVersion"]);
            return Err(Violation::shape(root.field("apiVersion"), message));
        }
        let kind = object["kind"].as_str().unwrap_or_default();
        self.schemas.get(kind).ok_or_else(|| {
            let message = format!(
                "{kind:?} is none of BrokerCluster, Queue, Topic, BrokerBackup, ClusterLink, \
                 QueuePolicy"
            );
            Violation::shape(root.field("kind"), message)
        })
    }
}

/// Finds unknown fields outside of `metadata`, whose fields the schema does not list.
fn unknown_fields(schema: &JSONSchemaProps, object: &Value, found: &mut Vec<Violation>) {
    let mut object = object.clone();
    if let Some(fields) = object.as_object_mut() {
        for name in ["apiVersion", "kind", "metadata"] {
            fields.remove(name);
        }
    }
    unknown::find(schema, &object, &Path::root(), found);
}

fn stop_at(found: Vec<Violation>) -> Result<(), Vec<Violation>> {
    if found.is_empty() { Ok(()) } else { Err(found) }
}
