//! Workers that know nothing of MQTT reply to its requests.

use anyhow::{Context as _, Result, ensure};
use millrace_client::{Client, ConsumerOptions, Message};
use millrace_test_kit::nodes::Nodes;
use millrace_test_kit::{ports, program};

const TOPOLOGY: &str = "
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata: {name: for-pika}
spec: {bindings: [{topic: {name: amq.topic}, subject: ask.pika}]}
---
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata: {name: for-grpc}
spec: {bindings: [{topic: {name: amq.topic}, subject: ask.grpc}]}
";

#[tokio::test(flavor = "multi_thread")]
async fn pika_and_grpc_reply_with_the_correlation_data_from_other_nodes() -> Result<()> {
    let mut nodes = Nodes::new(3, TOPOLOGY, &[]).await?;
    let (mqtt, amqp) = (ports::free()?, ports::free()?);
    super::listen(nodes.disk(0), mqtt);
    nodes.disk(1).set(["--amqp-listen", &amqp.to_string()]);
    nodes.start_all().await?;
    nodes.whole().await?;
    for node in 0..nodes.len() {
        nodes.knows(node, "queue/default/for-grpc").await?;
    }
    let mut requests = super::python("mqtt_requests.py").await?;
    requests.args([mqtt, amqp].map(|it| it.port().to_string()));

    let said = tokio::select! {
        said = program::run(requests, "") => said?,
        failed = work(nodes.client(2)?) => return failed,
    };

    ensure!(said.lines == ["all good"], "{}", said.stderr);
    nodes.all_run()
}

/// Ends only with an error.
async fn work(client: Client) -> Result<()> {
    let mut consumer = client.consumer("queue/default/for-grpc", ConsumerOptions::default());
    loop {
        let delivery = consumer.next().await.context("the consumer has ended")??;
        let request = &delivery.message;
        let reply = Message {
            payload: [b"grpc: ", &request.payload[..]].concat().into(),
            ..Message::default()
        };
        delivery.reply(reply).await?;
        delivery.accept().await?;
    }
}
