//! Changes the settings of a client's topic. For one that YAML owns, shows the YAML to commit.

use maud::{Html, html};
use millrace_proto::v1;
use millrace_proto::v1::topology_object::Spec;
use millrace_types::Refusal;

use super::declared::{Declared, require_right, yaml};
use super::editor::Editable::{Bytes, Choice, Count, Flag, Lasting, Limit};
use super::editor::{Editor, edit_part};
use super::{Target, spend_ticket, ticket};
use crate::links::{self, Href};
use crate::query::Query;
use crate::reply::{Fault, Reply};
use crate::visit::Visit;

const PARTITIONERS: [(i32, &str); 3] = [
    (v1::Partitioner::Fnv as i32, "FNV"),
    (v1::Partitioner::Murmur2 as i32, "Murmur2, as in Java"),
    (v1::Partitioner::Crc32 as i32, "CRC-32, as in librdkafka"),
];

pub(super) async fn show(visit: &Visit<'_>) -> Result<Reply, Fault> {
    let (object, mut spec) = topic(visit).await?;
    if object.owner().is_none() {
        require_right(visit, &object.address).await?;
    }
    let (fields, _) = edit(&mut spec, &Query::default());
    page(visit, &object, &fields, Ok(html! {}))
}

pub(super) async fn run(visit: &Visit<'_>, form: &Query) -> Result<Reply, Fault> {
    let (object, mut spec) = topic(visit).await?;
    let (address, (fields, edited)) = (&object.address, edit(&mut spec, form));
    if let Err(fault) = edited {
        return page(visit, &object, &fields, Err(fault));
    }
    if let Some(owner) = object.owner() {
        let advice = format!(
            "{owner} declares it, so nothing was changed. Change its spec there like this, and \
             keep its metadata and clusterRef."
        );
        let resource = yaml(address, &Spec::Topic(spec), "Commit this YAML", &advice)?;
        return page(visit, &object, &fields, Ok(resource));
    }
    spend_ticket(visit, form).await?;
    // Whether a field can be read does not depend on the topic, and was checked above.
    let change = |spec: &mut v1::TopicSpec| {
        drop(edit(spec, form));
        Ok::<(), Refusal>(())
    };
    let changed = visit.cluster.change_topic(&visit.caller, address, &change);
    let changed = changed.await;
    match Target::of(address).audited(visit, "change", changed) {
        Ok(()) => Ok(Reply::redirect(links::tab(address, "settings"))),
        Err(fault) => page(visit, &object, &fields, Err(fault)),
    }
}

async fn topic(visit: &Visit<'_>) -> Result<(Declared, v1::TopicSpec), Fault> {
    let object = Declared::read(visit, visit.query.address("address")?).await?;
    match object.spec.clone() {
        Spec::Topic(spec) if spec.exchange.is_none() => Ok((object, spec)),
        _ => Err(Fault::field("address", "is not that of a stored topic")),
    }
}

fn edit(spec: &mut v1::TopicSpec, form: &Query) -> (Html, Result<(), Fault>) {
    let mut editor = Editor::new(form);
    editor.field("partitions", "Partitions", Limit(&mut spec.partitions));
    let partitioner = Choice(&mut spec.partitioner, &PARTITIONERS);
    editor.field("partitioner", "Hash of keys", partitioner);
    let largest = Bytes(&mut spec.max_message_bytes);
    editor.field("maxMessageBytes", "Largest message", largest);
    let kept = spec.retention.get_or_insert_default();
    for (name, label, value) in [
        ("age", "Retention, such as 168h", Lasting(&mut kept.age)),
        (
            "bytes",
            "Size of a partition, such as 5Gi",
            Bytes(&mut kept.bytes),
        ),
        (
            "messages",
            "Messages in a partition",
            Count(&mut kept.messages),
        ),
    ] {
        editor.field(&format!("retention.{name}"), label, value);
    }
    let (mut compacts, mut rules) = (spec.compaction.is_some(), spec.compaction);
    editor.field(
        "compaction",
        "Keep only the newest of a key",
        Flag(&mut compacts),
    );
    edit_part(&mut rules, |it| {
        editor.field(
            "tombstones",
            "Then keep tombstones for",
            Lasting(&mut it.tombstones),
        );
        editor.field(
            "minLag",
            "Then compact no sooner than",
            Lasting(&mut it.min_lag),
        );
    });
    spec.compaction = compacts.then(|| rules.unwrap_or_default());
    (editor.group(), editor.finish())
}

/// `outcome` is what stands above the form.
fn page(
    visit: &Visit<'_>,
    object: &Declared,
    fields: &Html,
    outcome: Result<Html, Fault>,
) -> Result<Reply, Fault> {
    let (target, ticket) = (Target::of(&object.address), ticket(visit)?);
    let content = html! {
        @if let Ok(resource) = &outcome { (resource) }
        section {
            header { h2 { "Settings" } small { "An empty limit is none" } }
            form method="post" action=(Href::to("change").with("address", &object.address)) {
                (ticket)
                (fields)
                div.plan {
                    p.grow {
                        "A lower limit or compaction deletes messages for good. Partitions can \
                         only grow; with more of them or another hash, keys move."
                    }
                    (target.cancel())
                    button.go { @if object.owner().is_some() { "Show the YAML" } @else { "Save" } }
                }
            }
        }
    };
    Ok(target.page(visit, "Edit the topic", outcome.as_ref().err(), content))
}
