//! Refuses YAML that would give a name in use to something else, and so hide messages from the
//! clients that use it: the claim of a virtual host, or a queue with the name of a stream or with
//! the SQS name of another queue.

use millrace_engine::catalogue::{Declared, DeclaredSpec};
use millrace_engine::spec::Ordering;
use millrace_node::{Broker, CatalogueView, ObjectKind, TopologyDelta};
use millrace_types::{Address, ErrorCode, Refusal};

use super::virtual_hosts::{claim, claimed, hashed};

/// Checks a change by resources or a topology file before it is applied.
///
/// # Errors
/// `INVALID_ARGUMENT` with the address; a retryable refusal if the catalogue cannot be read now.
#[crate::boxed]
pub async fn check_hides_nothing(broker: &Broker, delta: &TopologyDelta) -> Result<(), Refusal> {
    let mut view = broker.catalogue().borrow().clone();
    let is_doubtful =
        |it: &Declared| claimed(&it.address).is_some() || hidden(&view, delta, it).is_some();
    if delta.upserts.iter().any(is_doubtful) {
        view = broker.current_catalogue().await?;
    }
    for new @ Declared { address, .. } in &delta.upserts {
        if let Some(why) = hidden(&view, delta, new) {
            let refusal = Refusal::new(ErrorCode::InvalidArgument, format!("{address}: {why}"));
            return Err(refusal.with("address", address.to_string()));
        }
    }
    Ok(())
}

/// Refuses a client's new queue that has the SQS name of another one.
pub(super) fn check_sqs_name(view: &CatalogueView, new: &Declared) -> Result<(), Refusal> {
    sqs_namesake(view, new).map_or(Ok(()), |other| {
        let text = format!(
            "{} is not created: {other} has the same name in SQS",
            new.address
        );
        Err(Refusal::new(ErrorCode::DeclaredDifferently, text))
    })
}

/// SQS knows an ordered queue `NAME` as `NAME.fifo`, so its clients could reach only one of the
/// two. A pair that exists already stays.
fn sqs_namesake(view: &CatalogueView, new: &Declared) -> Option<Address> {
    let (address, DeclaredSpec::Queue(spec)) = (&new.address, &new.spec) else {
        return None;
    };
    let is_ordered = |queue: &Address| {
        let kind = view.lookup(queue).map(|it| it.kind);
        matches!(kind, Some(ObjectKind::Queue { ordering, .. }) if ordering == Ordering::Key)
    };
    let named = |name: String| Address::Queue {
        namespace: address.namespace().to_owned(),
        name,
    };
    let other = match address.name().strip_suffix(".fifo") {
        Some(stem) => Some(named(stem.to_owned()))
            .filter(|it| view.lookup(address).is_none() && is_ordered(it)),
        None => (spec.rules.ordering == Ordering::Key && !is_ordered(address))
            .then(|| named(format!("{}.fifo", address.name()))),
    };
    other.filter(|it| view.lookup(it).is_some_and(|it| !it.orphaned))
}

/// Says what a declaration would hide.
fn hidden(view: &CatalogueView, delta: &TopologyDelta, new: &Declared) -> Option<String> {
    let address = &new.address;
    let stays = |other: &Address| {
        view.lookup(other).is_some_and(|it| !it.orphaned)
            && !delta.removals.iter().any(|it| it.address == *other)
    };
    if let Some(other) = sqs_namesake(view, new).filter(stays) {
        let name = other.name();
        return Some(format!(
            "{other} has the same name in SQS. Delete it first, or take it over with a Queue \
             whose spec.name is {name:?}"
        ));
    }
    if address.is_queue() {
        let stream = view.stream(address).filter(stays)?;
        return Some(format!("would hide the stream {stream} from AMQP clients"));
    }
    let host = claimed(address)?;
    match claim(view, address.namespace()) {
        Some(present) if present == address => return None,
        Some(other) if stays(other) => return Some(format!("{other} has claimed this namespace")),
        _ => {}
    }
    let (namespace, topology) = (hashed(host), view.topology().ok()?);
    let mut all = topology.iter().map(|it| it.0);
    let used = all.find(|it| it.namespace() == namespace && stays(it))?;
    Some(format!(
        "the virtual host {host:?} is in use, and its clients would no longer find {used}. Import \
         with --vhost {host}={namespace}, or delete the queues and topics of that namespace first"
    ))
}
