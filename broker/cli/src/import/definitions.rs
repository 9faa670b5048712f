//! The file that RabbitMQ exports. Its lists come in any order, and are sorted here, so that equal
//! definitions give the same YAML.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use encoding_rs_io::DecodeReaderBytesBuilder;
use serde::{Deserialize, Deserializer};
use serde_json::{Map, Value};

use super::findings::Findings;
use crate::exit::Failure;

/// Upper bound for the file. One with 100 000 queues and as many bindings has about 30 MB.
const FILE_BYTES_MAX: u64 = 256 << 20;
/// Fields that describe the file or the installation, and declare nothing.
const DESCRIPTIVE: [&str; 10] = [
    "rabbit_version",
    "rabbitmq_version",
    "rabbitmq_definition_format",
    "product_name",
    "product_version",
    "original_cluster_name",
    "original_vhost_name",
    "explanation",
    "description",
    "metadata",
];
const DESCRIPTIVE_PARAMETERS: [&str; 4] = [
    "cluster_name",
    "cluster_tags",
    "internal_cluster_id",
    "imported_definition_hash_value",
];
/// The component of the parameters that are operator policies.
pub(super) const OPERATOR_POLICY: &str = "operator_policy";

#[derive(Debug, Default, Deserialize)]
#[serde(default, expecting = "an object with RabbitMQ's definitions")]
pub(super) struct Definitions {
    pub(super) vhosts: Vec<Map<String, Value>>,
    pub(super) exchanges: Vec<ExportedObject>,
    pub(super) queues: Vec<ExportedObject>,
    pub(super) bindings: Vec<ExportedBinding>,
    pub(super) policies: Vec<Map<String, Value>>,
    pub(super) parameters: Vec<Map<String, Value>>,
    pub(super) users: Vec<ExportedUser>,
    pub(super) permissions: Vec<Permission>,
    pub(super) topic_permissions: Vec<Map<String, Value>>,
    global_parameters: Vec<Map<String, Value>>,
    #[serde(flatten)]
    rest: BTreeMap<String, Value>,
}

/// A queue or an exchange. The export of one virtual host does not name the host.
#[derive(Debug, Deserialize)]
#[serde(expecting = "a queue or exchange")]
pub(super) struct ExportedObject {
    pub(super) name: String,
    #[serde(default = "root")]
    pub(super) vhost: String,
    #[serde(default, rename = "type")]
    pub(super) kind: Option<String>,
    #[serde(default = "yes")]
    pub(super) durable: bool,
    #[serde(default)]
    pub(super) auto_delete: bool,
    #[serde(default)]
    pub(super) internal: bool,
    #[serde(default, deserialize_with = "table")]
    pub(super) arguments: Map<String, Value>,
}

#[derive(Debug, Deserialize)]
#[serde(expecting = "a binding")]
pub(super) struct ExportedBinding {
    #[serde(default = "root")]
    pub(super) vhost: String,
    pub(super) source: String,
    pub(super) destination: String,
    pub(super) destination_type: String,
    pub(super) routing_key: String,
    #[serde(default, deserialize_with = "table")]
    pub(super) arguments: Map<String, Value>,
}

#[derive(Debug, Deserialize)]
#[serde(expecting = "a user")]
pub(super) struct ExportedUser {
    pub(super) name: String,
    /// A list, or a text before RabbitMQ 3.9.
    #[serde(default)]
    pub(super) tags: Value,
    #[serde(default)]
    pub(super) limits: Value,
}

/// The rights of a user in a virtual host, as regular expressions for names.
#[derive(Debug, Deserialize)]
#[serde(expecting = "a permission")]
pub(super) struct Permission {
    pub(super) user: String,
    #[serde(default = "root")]
    pub(super) vhost: String,
    pub(super) configure: String,
    pub(super) write: String,
    pub(super) read: String,
}

impl Definitions {
    pub(super) fn read(file: &Path) -> Result<Self, Failure> {
        let name = file.display();
        let wrong = |why: &dyn std::fmt::Display| Failure::failed(format!("{name}: {why}"));
        let json = millrace_crds::decode(bytes(file).map_err(|error| wrong(&error))?);
        let json = json.map_err(|error| wrong(&error))?;
        let mut all: Self = serde_json::from_str(&json).map_err(|error| match error.is_data() {
            true => wrong(&error),
            false => wrong(&format_args!("is not JSON: {error}")),
        })?;
        if all.hosts().is_empty() && !all.rest.contains_key("rabbit_version") {
            let why =
                "has no definitions of RabbitMQ; `rabbitmqctl export_definitions` writes them";
            return Err(wrong(&why));
        }
        for objects in [&mut all.exchanges, &mut all.queues] {
            objects.sort_by_cached_key(|it| (it.vhost.clone(), it.name.clone()));
        }
        for queue in &mut all.queues {
            // RabbitMQ's own import gives such a queue the default type of its host.
            let host = all.vhosts.iter().find(|it| text(it, "name") == queue.vhost);
            if queue.kind.is_none() && !queue.arguments.contains_key("x-queue-type") {
                queue.kind = host.and_then(default_queue_type).map(str::to_owned);
            }
        }
        all.bindings.sort_by_cached_key(|it| {
            let arguments = Value::from(it.arguments.clone()).to_string();
            let names = [&it.vhost, &it.destination, &it.source, &it.routing_key];
            (names.map(String::clone), arguments)
        });
        all.users.sort_by_cached_key(|it| it.name.clone());
        let key = |it: &Permission| (it.user.clone(), it.vhost.clone());
        all.permissions.sort_by_cached_key(key);
        Ok(all)
    }

    /// The virtual hosts that anything in the file names.
    pub(super) fn hosts(&self) -> BTreeSet<&str> {
        let objects = self.exchanges.iter().chain(&self.queues);
        let declared = self.vhosts.iter().filter_map(|it| it.get("name")?.as_str());
        declared
            .chain(objects.map(|it| &*it.vhost))
            .chain(self.bindings.iter().map(|it| &*it.vhost))
            .chain(self.permissions.iter().map(|it| &*it.vhost))
            .collect()
    }

    /// Lists what is neither a queue, an exchange, a binding nor a policy. Values are not shown,
    /// because those of shovels and upstreams contain passwords.
    pub(super) fn report_rest(&self, findings: &mut Findings) {
        for parameter in &self.parameters {
            let why = match text(parameter, "component") {
                OPERATOR_POLICY => continue,
                "vhost-limits" => "set quotas in the BrokerCluster",
                _ => "Millrace runs no shovels, federation or other plug-ins",
            };
            let (kind, name) = (text(parameter, "component"), text(parameter, "name"));
            findings.lose(&named(kind, name, host(parameter)), why);
        }
        for vhost in self.vhosts.iter().filter(|it| is_set(it.get("limits"))) {
            let subject = format!("limits of vhost {:?}", text(vhost, "name"));
            findings.lose(&subject, "set quotas in the BrokerCluster");
        }
        for vhost in &self.vhosts {
            if ["description", "tags"]
                .iter()
                .any(|it| is_set(host_setting(vhost, it)))
                && text(vhost, "name") != "/"
            {
                let subject = format!("vhost {:?}", text(vhost, "name"));
                findings.note(&subject, "its description and tags are left out");
            }
        }
        let globals = self.global_parameters.iter().map(|it| text(it, "name"));
        for name in globals.filter(|name| !DESCRIPTIVE_PARAMETERS.contains(name)) {
            findings.lose(&format!("global parameter {name:?}"), "is not known");
        }
        for (name, value) in &self.rest {
            if !DESCRIPTIVE.contains(&&**name) && is_set(Some(value)) {
                findings.lose(&format!("field {name:?}"), "is not known");
            }
        }
        if self.users.iter().any(|user| user.name != "guest") {
            findings.note("users", "--print rbac or --print access gives them");
        }
    }
}

fn host_setting<'a>(host: &'a Map<String, Value>, name: &str) -> Option<&'a Value> {
    let own = host
        .get(name)
        .filter(|it| is_set(Some(it)) && *it != "undefined");
    own.or_else(|| host.get("metadata")?.get(name))
}

/// The default type of a virtual host, unless it is the usual one.
pub(super) fn default_queue_type(host: &Map<String, Value>) -> Option<&str> {
    let kind = host_setting(host, "default_queue_type")?.as_str();
    kind.filter(|it| !["", "undefined", "classic"].contains(it))
}

/// An object as the list of findings names it.
pub(super) fn named(kind: &str, name: &str, vhost: &str) -> String {
    format!("{} {name:?} in vhost {vhost:?}", kind.escape_debug())
}

/// A field that is a text; empty if there is none.
pub(super) fn text<'a>(fields: &'a Map<String, Value>, name: &str) -> &'a str {
    fields.get(name).and_then(Value::as_str).unwrap_or_default()
}

pub(super) fn host(fields: &Map<String, Value>) -> &str {
    fields.get("vhost").and_then(Value::as_str).unwrap_or("/")
}

/// False for a value that is missing or empty.
pub(super) fn is_set(value: Option<&Value>) -> bool {
    match value {
        None | Some(Value::Null) => false,
        Some(Value::Array(items)) => !items.is_empty(),
        Some(Value::Object(fields)) => !fields.is_empty(),
        Some(Value::String(text)) => !text.is_empty(),
        Some(_) => true,
    }
}

/// The content of the file. UTF-16, which PowerShell writes, becomes UTF-8.
fn bytes(file: &Path) -> io::Result<Vec<u8>> {
    let source: Box<dyn Read> = match file.as_os_str() == "-" {
        true => Box::new(io::stdin()),
        false => Box::new(File::open(file)?),
    };
    let mut decoder = DecodeReaderBytesBuilder::new();
    let decoded = decoder.utf8_passthru(true).strip_bom(true).build(source);
    let mut bytes = Vec::new();
    if decoded.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)? as u64 > FILE_BYTES_MAX {
        let text = format!("has more than {FILE_BYTES_MAX} bytes");
        return Err(io::Error::other(text));
    }
    Ok(bytes)
}

/// Older versions write an empty table as a list.
fn table<'de, D: Deserializer<'de>>(input: D) -> Result<Map<String, Value>, D::Error> {
    match Value::deserialize(input)? {
        Value::Object(fields) => Ok(fields),
        empty if !is_set(Some(&empty)) => Ok(Map::new()),
        _ => Err(serde::de::Error::custom("arguments must be an object")),
    }
}

fn root() -> String {
    "/".to_owned()
}

const fn yes() -> bool {
    true
}
