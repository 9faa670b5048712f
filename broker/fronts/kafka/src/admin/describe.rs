//! DescribeConfigs, for topics and brokers.

use std::collections::BTreeSet;
use std::io;

use bytes::BufMut as _;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::DescribeConfigsResponse;
use kafka_protocol::messages::describe_configs_response::{
    DescribeConfigsResourceResult, DescribeConfigsResult, DescribeConfigsSynonym,
};
use kafka_protocol::protocol::StrBytes;
use millrace_proto::v1;

use super::create::default_replicas;
use super::fault::{AdminFault, check_place, verdict};
use super::known::{MESSAGE_BYTES_DEFAULT, RETENTION_MS_DEFAULT, SETTINGS, ValueType};
use super::{BROKER, TOPIC, settings};
use crate::brokers::Brokers;
use crate::call::Call;
use crate::frame;
use crate::reader::{Encoding, Malformed, Reader};
use crate::slices::Slices;
use crate::writer::Writer;

/// Upper bound for the resources of one request. The settings of each take about 10 KiB of memory.
const RESOURCES_MAX: usize = 5000;

/// The settings that all brokers have. They are the defaults of the topics that clients create.
const OF_BROKERS: [(&str, ValueType, &str); 11] = [
    ("compression.type", ValueType::Text, "producer"),
    ("delete.topic.enable", ValueType::Boolean, "true"),
    ("log.cleanup.policy", ValueType::List, "delete"),
    ("log.message.timestamp.type", ValueType::Text, "CreateTime"),
    ("log.retention.bytes", ValueType::Long, "-1"),
    ("log.retention.hours", ValueType::Int, "168"),
    ("log.retention.ms", ValueType::Long, RETENTION_MS_DEFAULT),
    ("log.segment.bytes", ValueType::Int, "1073741824"),
    ("message.max.bytes", ValueType::Int, MESSAGE_BYTES_DEFAULT),
    ("min.insync.replicas", ValueType::Int, "1"),
    ("num.partitions", ValueType::Int, "1"),
];

/// Where a value comes from. The numbers are Kafka's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(i8)]
pub(super) enum ValueSource {
    Topic = 1,
    Broker = 4,
    Default = 5,
}

/// A setting with its value.
#[derive(Clone, Debug)]
pub(super) struct Shown {
    pub(super) name: &'static str,
    pub(super) value: StrBytes,
    pub(super) source: ValueSource,
    kind: ValueType,
    documentation: Option<&'static str>,
}

struct WantedResource {
    kind: i8,
    name: StrBytes,
    /// Names of settings; none stands for all.
    keys: Vec<StrBytes>,
}

/// All settings of a topic.
pub(super) fn topic_settings(spec: &v1::TopicSpec) -> impl Iterator<Item = Shown> {
    SETTINGS.iter().map(move |setting| {
        let (value, source) = match settings::value(spec, setting) {
            Some(value) => (StrBytes::from_string(value), ValueSource::Topic),
            None => (
                StrBytes::from_static_str(setting.default),
                ValueSource::Default,
            ),
        };
        Shown {
            name: setting.name,
            value,
            source,
            kind: setting.kind,
            documentation: Some(setting.meaning.documentation()),
        }
    })
}

pub(crate) async fn describe_configs(
    call: &Call,
    body: &mut Reader,
    correlation_id: i32,
) -> io::Result<Slices> {
    let response = describe_all(call, body).await?;
    match call.version {
        0 => Ok(in_version_0(correlation_id, &response)),
        version => frame::encode(correlation_id, version, &response).map(Slices::from),
    }
}

/// Kafka 4 has dropped this version. Clients that are set to Kafka 1.0 send it without asking.
fn in_version_0(correlation_id: i32, response: &DescribeConfigsResponse) -> Slices {
    let mut out = Writer::new(correlation_id, Encoding::Fixed);
    out.numbers().put_i32(response.throttle_time_ms);
    out.length(response.results.len());
    for result in &response.results {
        out.numbers().put_i16(result.error_code);
        out.string(result.error_message.as_deref());
        out.numbers().put_i8(result.resource_type);
        out.string(Some(&result.resource_name));
        out.length(result.configs.len());
        for setting in &result.configs {
            out.string(Some(&setting.name));
            out.string(setting.value.as_deref());
            let is_default = setting.config_source == ValueSource::Default as i8;
            let flags = [setting.read_only, is_default, setting.is_sensitive];
            out.numbers().put_slice(&flags.map(u8::from));
        }
    }
    out.finish()
}

async fn describe_all(
    call: &Call,
    body: &mut Reader,
) -> Result<DescribeConfigsResponse, Malformed> {
    let resources = body.array(|resource| {
        let (kind, name) = (resource.i8()?, resource.string()?);
        let keys = resource.nullable_array(Reader::string)?.unwrap_or_default();
        resource.tags()?;
        Ok(WantedResource { kind, name, keys })
    })?;
    let with_synonyms = call.version >= 1 && body.bool()?;
    let with_documentation = call.version >= 3 && body.bool()?;
    let (mut response, mut seen) = (DescribeConfigsResponse::default(), BTreeSet::new());
    for wanted in resources {
        if !seen.insert((wanted.kind, wanted.name.clone())) {
            continue;
        }
        let found = describe(call, &wanted, response.results.len()).await;
        let (code, text) = verdict(call, &found);
        let mut found = found.unwrap_or_default();
        let keys = &wanted.keys;
        found.retain(|it| keys.is_empty() || keys.iter().any(|key| key.as_str() == it.name));
        let entries = found.into_iter().map(|shown| {
            let synonym = DescribeConfigsSynonym::default()
                .with_name(StrBytes::from_static_str(shown.name))
                .with_value(Some(shown.value.clone()))
                .with_source(shown.source as i8);
            let documentation = shown.documentation.filter(|_| with_documentation);
            DescribeConfigsResourceResult::default()
                .with_name(StrBytes::from_static_str(shown.name))
                .with_value(Some(shown.value))
                .with_read_only(wanted.kind == BROKER)
                .with_config_source(shown.source as i8)
                .with_config_type(shown.kind as i8)
                .with_synonyms(Vec::from_iter(with_synonyms.then_some(synonym)))
                .with_documentation(documentation.map(StrBytes::from_static_str))
        });
        let result = DescribeConfigsResult::default()
            .with_configs(entries.collect())
            .with_resource_type(wanted.kind)
            .with_resource_name(wanted.name);
        let result = result.with_error_code(code).with_error_message(text);
        response.results.push(result);
    }
    Ok(response)
}

async fn describe(
    call: &Call,
    wanted: &WantedResource,
    index: usize,
) -> Result<Vec<Shown>, AdminFault> {
    check_place(index, RESOURCES_MAX)?;
    match wanted.kind {
        TOPIC => {
            let spec = settings::spec_of(&call.topic_or_queue(&wanted.name).await?);
            Ok(topic_settings(&spec).collect())
        }
        // Without a name, Kafka shows what was changed for all brokers while they run.
        BROKER if wanted.name.is_empty() => Ok(Vec::new()),
        BROKER => broker_settings(call, &wanted.name).await,
        _ => Err(without_settings()),
    }
}

/// The refusal of a kind of resource that is neither topic nor broker.
pub(super) fn without_settings() -> AdminFault {
    let text = "only topics and brokers have settings";
    AdminFault::new(ResponseError::InvalidRequest, text)
}

async fn broker_settings(call: &Call, id: &str) -> Result<Vec<Shown>, AdminFault> {
    let directory = call.directory().await?;
    let replicas = default_replicas(&directory);
    let brokers = Brokers::new(call, directory)?;
    if brokers.all().iter().all(|it| it.id.to_string() != id) {
        let text = format!("no broker has the id {id:?}");
        return Err(AdminFault::new(ResponseError::InvalidRequest, text));
    }
    let creates = call.settings.creates_topics.to_string();
    let own = [
        ("auto.create.topics.enable", ValueType::Boolean, creates),
        ("broker.id", ValueType::Int, id.to_owned()),
        (
            "default.replication.factor",
            ValueType::Int,
            replicas.to_string(),
        ),
        ("node.id", ValueType::Int, id.to_owned()),
    ];
    let shown = |(name, kind, value), source| Shown {
        name,
        value: StrBytes::from_string(value),
        source,
        kind,
        documentation: None,
    };
    let common = OF_BROKERS.map(|(name, kind, value)| (name, kind, value.to_owned()));
    let common = common.map(|setting| shown(setting, ValueSource::Default));
    let own = own.map(|setting| shown(setting, ValueSource::Broker));
    Ok(own.into_iter().chain(common).collect())
}
