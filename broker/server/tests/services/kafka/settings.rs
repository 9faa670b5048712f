//! Describing and changing the settings of topics and brokers.

use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::describe_configs_response::DescribeConfigsResult;
use kafka_protocol::messages::{
    AlterConfigsRequest, DescribeConfigsRequest, IncrementalAlterConfigsRequest, MetadataRequest,
    alter_configs_request, incremental_alter_configs_request,
};

use super::admin::{create, new_topic, open, text};
use super::wire::{Wire, batch};

const TOPIC: i8 = 2;
const BROKER: i8 = 4;
const SET: i8 = 0;
const DELETE: i8 = 1;

async fn describe(wire: &mut Wire, version: i16, kind: i8, name: &str) -> DescribeConfigsResult {
    let resource = DescribeConfigsResource::default()
        .with_resource_type(kind)
        .with_resource_name(text(name))
        .with_configuration_keys(None);
    let request = DescribeConfigsRequest::default()
        .with_resources(vec![resource])
        .with_include_synonyms(true)
        .with_include_documentation(version >= 3);
    wire.call(version, &request).await.results.remove(0)
}

/// The settings that have no default, as `NAME=VALUE`.
fn set(result: &DescribeConfigsResult) -> Vec<String> {
    assert_eq!(result.error_code, 0, "{result:?}");
    let set = result.configs.iter().filter(|it| it.config_source != 5);
    set.map(|it| format!("{}={}", it.name, it.value.as_deref().unwrap()))
        .collect()
}

pub(super) fn altering(
    kind: i8,
    name: &str,
    changes: &[(i8, &str, &str)],
) -> IncrementalAlterConfigsRequest {
    use incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
    let changes = changes.iter().map(|(operation, name, value)| {
        AlterableConfig::default()
            .with_config_operation(*operation)
            .with_name(text(name))
            .with_value(Some(text(value)))
    });
    let resource = AlterConfigsResource::default()
        .with_resource_type(kind)
        .with_resource_name(text(name))
        .with_configs(changes.collect());
    IncrementalAlterConfigsRequest::default().with_resources(vec![resource])
}

#[tokio::test(flavor = "multi_thread")]
async fn settings_are_kept_changed_as_a_whole_and_take_effect() {
    let (_node, mut wire) = open().await;
    let settings = [("retention.ms", "-1"), ("segment.bytes", "2000000")];
    assert_eq!(
        create(&mut wire, new_topic("t", &settings))
            .await
            .error_code,
        0
    );
    for version in 1..=4 {
        let described = describe(&mut wire, version, TOPIC, "t").await;
        assert_eq!(
            set(&described),
            ["retention.ms=-1", "segment.bytes=2000000"]
        );
    }

    let good = [
        (SET, "max.message.bytes", "5"),
        (DELETE, "segment.bytes", ""),
    ];
    let bad = [
        (SET, "retention.bytes", "7"),
        (SET, "cleanup.policy", "shred"),
    ];
    for (version, request, code) in [
        (
            0,
            altering(TOPIC, "t", &bad[..1]).with_validate_only(true),
            0,
        ),
        (1, altering(TOPIC, "t", &bad), 40),
        (1, altering(TOPIC, "t", &[(9, "flush.ms", "1")]), 42),
        (1, altering(TOPIC, "owned", &good), 44),
        (1, altering(TOPIC, "none", &good), 3),
        (1, altering(BROKER, "1", &good), 44),
        (1, altering(TOPIC, "t", &good), 0),
    ] {
        let result = wire.call(version, &request).await.responses.remove(0);
        assert_eq!(result.error_code, code, "{result:?}");
    }
    let described = describe(&mut wire, 4, TOPIC, "t").await;
    assert_eq!(set(&described), ["max.message.bytes=5", "retention.ms=-1"]);
    assert_eq!(wire.produce("t", 0, batch(&["too long"])).await.0, 10);

    let only = alter_configs_request::AlterableConfig::default()
        .with_name(text("flush.ms"))
        .with_value(Some(text("1")));
    let resource = alter_configs_request::AlterConfigsResource::default()
        .with_resource_type(TOPIC)
        .with_resource_name(text("t"))
        .with_configs(vec![only]);
    let request = AlterConfigsRequest::default().with_resources(vec![resource]);
    for version in 0..=2 {
        assert_eq!(
            wire.call(version, &request).await.responses[0].error_code,
            0
        );
    }
    assert_eq!(
        set(&describe(&mut wire, 4, TOPIC, "t").await),
        ["flush.ms=1"]
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn topics_of_resources_and_brokers_are_described() {
    let (_node, mut wire) = open().await;
    let owned = describe(&mut wire, 4, TOPIC, "owned").await;
    assert_eq!(
        set(&owned),
        ["max.message.bytes=1048576", "retention.ms=-1"]
    );

    let metadata = wire.call(12, &MetadataRequest::default()).await;
    let id = metadata.controller_id.0.to_string();
    let broker = describe(&mut wire, 4, BROKER, &id).await;
    assert!(set(&broker).contains(&"default.replication.factor=1".to_owned()));
    assert!(set(&broker).contains(&"transaction.max.timeout.ms=3600000".to_owned()));
    for (kind, name, code) in [
        (BROKER, "", 0),
        (BROKER, "77", 42),
        (8, "1", 42),
        (TOPIC, "x", 3),
    ] {
        assert_eq!(describe(&mut wire, 4, kind, name).await.error_code, code);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn settings_are_described_in_version_0() {
    let (_node, mut wire) = open().await;
    let header = b"\0\x20\0\0\0\0\0\x07\0\0";
    let resource = b"\0\0\0\x01\x02\0\x05owned\0\0\0\x01\0\x0ecleanup.policy";
    wire.send_frame(&[&header[..], resource].concat()).await;
    let response = wire.frame().await.unwrap();
    let result = b"\x02\0\x05owned\0\0\0\x01\0\x0ecleanup.policy\0\x06delete\0\x01\0";
    assert!(response.starts_with(b"\0\0\0\x07\0\0\0\0\0\0\0\x01\0\0"));
    assert!(response.ends_with(result), "{response:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_setting_without_effect_is_accepted_and_says_so() {
    let (_node, mut wire) = open().await;
    let settings = [("retention.ms", "-1"), ("min.insync.replicas", "2")];
    let created = create(&mut wire, new_topic("t", &settings)).await;
    let why = "no effect: a majority of the replicas syncs every record";
    let warning = text(&format!("min.insync.replicas has {why}"));
    assert_eq!(
        (created.error_code, created.error_message),
        (0, Some(warning))
    );
    assert_eq!(wire.produce("t", 0, batch(&["a"])).await, (0, 0));

    let mut warned = describe(&mut wire, 4, TOPIC, "t").await.configs;
    warned.retain(|it| it.synonyms.len() > 1);
    assert_eq!(warned.len(), 1);
    assert_eq!(warned[0].synonyms[1].value.as_deref(), Some(why));
    assert_eq!(warned[0].documentation.as_deref(), Some(why));
}
