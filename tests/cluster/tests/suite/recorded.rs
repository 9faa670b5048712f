//! `millrace serve` on data directories and backups that released versions wrote, on whatever date
//! the test runs. What depends on the date is left to the tests of `millrace-node`, which have a
//! clock of their own.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use millrace_client::{Client, PublisherOptions};
use millrace_cluster_tests::cache;
use millrace_cluster_tests::recording::{self, ClientState, Clients, Held, HeldObject};
use millrace_proto::v1::peeked_message::State;
use millrace_proto::v1::topology_object::Spec;
use millrace_proto::v1::{PeekedMessage, list_request};
use millrace_test_kit::broker::{Broker, Node};
use millrace_test_kit::program;
use tonic::transport::{Channel, Endpoint};

#[tokio::test(flavor = "multi_thread")]
async fn a_broker_serves_what_each_released_version_has_stored() -> Result<()> {
    for recording in recordings(&["journal", "checkpoints"])? {
        let (node, held) = node_with(&recording)?;
        let served = serve(node, held).await;
        served.with_context(|| recording.display().to_string())?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_backup_of_each_released_version_restores_whole() -> Result<()> {
    for recording in recordings(&["backup"])? {
        let restored = restore(&recording).await;
        restored.with_context(|| recording.display().to_string())?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn python_clients_of_each_protocol_go_on_where_they_were() -> Result<()> {
    // The first of these protocols and backups came with the same version.
    for backup in recordings(&["backup"])? {
        for recording in [backup.with_file_name("checkpoints"), backup] {
            let (mut node, _held) = node_with(&recording)?;
            let clients = Clients::of(&mut node)?;
            let broker = node.start().await?;
            let level = level_of(&recording)?;
            let read = clients.run("read", level, program::path()?, &broker).await;
            read.with_context(|| recording.display().to_string())?;
        }
    }
    Ok(())
}

/// The recordings with these names, of all versions that have them.
pub(crate) fn recordings(names: &[&str]) -> Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for version in fs::read_dir(cache::source("broker/node/golden/released"))? {
        let version = version?.path();
        found.extend(names.iter().map(|name| version.join(name)));
    }
    found.retain(|recording| recording.exists());
    ensure!(!found.is_empty(), "no version has {names:?}");
    Ok(found)
}

/// The feature level of the version that has made a recording.
pub(crate) fn level_of(recording: &Path) -> Result<u32> {
    let text = fs::read_to_string(recording.with_file_name("level"))?;
    Ok(text.trim().parse()?)
}

/// A node that opens a recorded data directory, or restores a recorded backup.
pub(crate) fn node_with(recording: &Path) -> Result<(Node, Held)> {
    let mut node = Node::new("")?.with(["--shards", "2"]);
    node.set(["--journal-file-size", "1Mi"]);
    let mut into = node.data_dir();
    if recording.ends_with("backup") {
        into = node.file("bucket");
        node.set(["--restore-from", &into.display().to_string()]);
    }
    Ok((node, recording::unpack(recording, &into)?))
}

async fn connect(broker: &Broker) -> Result<Channel> {
    Ok(Endpoint::from_shared(broker.url())?.connect().await?)
}

async fn restore(recording: &Path) -> Result<()> {
    let (mut node, held) = node_with(recording)?;
    let mut verify = program::command("backup verify --all --from")?;
    verify.arg(node.file("bucket"));
    program::succeed(verify).await?;
    // Nothing expires in a cluster that is held.
    node.set_variable(["MILLRACE_HOLD", "true"]);
    let broker = node.start().await?;
    let channel = connect(&broker).await?;

    let admin = broker.client()?.admin();
    let listed = admin.list(list_request::Kind::Unspecified, "").await?;
    let recorded = held.objects.iter().map(|it| &it.address);
    let recorded = Vec::from_iter(recorded.filter(|it| !it.ends_with("/dead")));
    assert_eq!(
        Vec::from_iter(listed.iter().map(|it| &it.address)),
        recorded
    );
    for before in held.objects.iter().filter(|it| !it.is_orphan) {
        let at = &before.address;
        let now = HeldObject::fetch(&channel, at).await?;
        compare_declarations(&now, before);
        assert_eq!(now.stored, before.stored, "{at}");
        assert_eq!(without_leases(&now), without_leases(before), "{at}");
    }
    compare_clients(&channel, held).await?;
    broker.stop().await
}

/// The messages of a queue, as they are once a restore has ended all leases.
fn without_leases(queue: &HeldObject) -> Vec<PeekedMessage> {
    let mut queued = queue.queued.clone();
    for one in queued.iter_mut().filter(|it| it.state() == State::InFlight) {
        one.set_state(State::Ready);
    }
    queued
}

fn compare_declarations(now: &HeldObject, before: &HeldObject) {
    let (at, now, before) = (&now.address, &now.description, &before.description);
    assert_eq!(now.declared, before.declared, "{at}");
    assert_eq!(now.exchange_bindings, before.exchange_bindings, "{at}");
    assert_eq!(now.governed, before.governed, "{at}");
    assert_eq!(now.link_role, before.link_role, "{at}");
}

async fn compare_clients(channel: &Channel, held: Held) -> Result<()> {
    if let Some(before) = held.clients {
        let now = ClientState::fetch(channel).await?;
        assert_eq!(timeless(now), timeless(before));
    }
    Ok(())
}

/// Drops rates, and the times that move while no broker runs.
fn timeless(mut state: ClientState) -> ClientState {
    for group in &mut state.groups {
        group.summary.get_or_insert_default().activity = None;
    }
    for session in &mut state.sessions {
        let summary = session.session.get_or_insert_default();
        (summary.since, summary.expires_at) = (None, None);
        session.will.get_or_insert_default().due_at = None;
    }
    state
}

/// Starts a node, and compares what it shows with what lasts of a recording.
pub(crate) async fn serve(mut node: Node, held: Held) -> Result<()> {
    let broker = node.start().await?;
    let channel = connect(&broker).await?;

    let (mut messages, mut duplicates) = (0, 0);
    for before in held.objects.iter().filter(|object| is_lasting(object)) {
        let now = HeldObject::fetch(&channel, &before.address).await?;
        compare_declarations(&now, before);
        assert_eq!(now.stored, before.stored);
        let lasts = |one: &&PeekedMessage| one.message.iter().all(|it| it.ttl.is_none());
        for one in before.queued.iter().filter(lasts) {
            let found = now.queued.iter().find(|it| it.offset == one.offset);
            let found = found.map(|it| (&it.message, it.enqueued_at));
            assert_eq!(found, Some((&one.message, one.enqueued_at)));
            messages += 1;
        }
        if before.address.ends_with("/fields") {
            duplicates += publish_again(&broker.client()?, before).await?;
        }
    }
    ensure!(messages > 0 && duplicates > 0, "nothing was compared");
    compare_clients(&channel, held).await?;
    broker.stop().await
}

/// False if the queue or topic removes messages by their age, or cannot be read.
fn is_lasting(object: &HeldObject) -> bool {
    let declared = object.description.declared.as_ref();
    let age_max = match declared.and_then(|declared| declared.spec.as_ref()) {
        Some(Spec::Queue(queue)) => queue.rules.and_then(|rules| rules.ttl),
        // Tombstones go by their age.
        Some(Spec::Topic(topic)) if topic.compaction.is_some() => return false,
        Some(Spec::Topic(topic)) => topic.retention.and_then(|retention| retention.age),
        None => None,
    };
    age_max.is_none() && !object.is_orphan
}

/// Repeats the publishes with a dedup id, and returns their number. The window of the ids does not
/// pass while no broker runs.
async fn publish_again(client: &Client, queue: &HeldObject) -> Result<usize> {
    let publisher = client.publisher(&queue.address, PublisherOptions::default());
    let mut count = 0;
    for one in &queue.queued {
        if let Some(message) = one.message.clone().filter(|it| !it.dedup_id.is_empty()) {
            assert_eq!(publisher.publish(message).await?.offset, Some(one.offset));
            count += 1;
        }
    }
    Ok(count)
}
