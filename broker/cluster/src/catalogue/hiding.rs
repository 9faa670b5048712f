//! Refuses YAML that would give a name in use to something else, and so hide messages from the
//! clients that use it: the claim of a virtual host, or a queue with the name of a stream or with
//! the SQS name of another queue.

use millrace_engine::catalogue::{Declared, DeclaredSpec};
use millrace_engine::spec::Ordering;
use millrace_node::{Broker, CatalogueView, ObjectKind, TopologyDelta, Wanted};
use millrace_types::sns::FIFO;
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
pub(super) fn check_sqs_name(
    view: &CatalogueView,
    new: &Declared,
    beside: &[Wanted],
) -> Result<(), Refusal> {
    let beside = beside.iter().map(|it| &it.object);
    sqs_conflict(view, new, beside, |_| false).map_or(Ok(()), |(_, why)| {
        let text = format!("{} is not created: {why}", new.address);
        Err(Refusal::new(ErrorCode::DeclaredDifferently, text))
    })
}

/// SQS knows an ordered queue `NAME` as `NAME.fifo`, so its clients could reach only one of the
/// two, and the subscriptions of one would not pass to the other. A pair that exists already stays.
fn sqs_conflict<'a>(
    view: &CatalogueView,
    new: &Declared,
    mut beside: impl Iterator<Item = &'a Declared>,
    is_removed: impl Fn(&Address) -> bool,
) -> Option<(Address, String)> {
    let address = Some(&new.address).filter(|it| it.is_queue())?;
    let orders = |it: &Declared| match &it.spec {
        DeclaredSpec::Queue(queue) => queue.rules.ordering == Ordering::Key,
        _ => false,
    };
    let is_ordered = |queue: &Address| {
        let kind = view.lookup(queue).map(|it| it.kind);
        matches!(kind, Some(ObjectKind::Queue { ordering, .. }) if ordering == Ordering::Key)
    };
    let stays = |it: &Address| view.lookup(it).is_some_and(|it| !it.orphaned) && !is_removed(it);
    let is_back = view
        .lookup(address)
        .is_some_and(|it| it.orphaned && !it.is_waiting);
    let named = |name: String| Address::Queue {
        namespace: address.namespace().to_owned(),
        name,
    };
    let (other, is_taken) = match address.name().strip_suffix(FIFO) {
        Some(stem) if is_back || view.lookup(address).is_none() => {
            let other = named(stem.to_owned());
            let is_taken = match beside.find(|it| it.address == other) {
                Some(declared) => orders(declared),
                None => stays(&other) && is_ordered(&other),
            };
            (other, is_taken)
        }
        None if orders(new) && (is_back || !is_ordered(address)) => {
            let other = named(format!("{}{FIFO}", address.name()));
            let is_taken = stays(&other);
            (other, is_taken)
        }
        _ => return None,
    };
    let topology = view.topology().ok()?;
    let is_subscribed = || topology.client_routes_to(&other).any(|it| it.is_for_fifo());
    let why = match is_taken {
        true => format!("{other} has the same name in SQS"),
        false if is_subscribed() => format!("SNS subscriptions of this name wait for {other}"),
        false => return None,
    };
    Some((other, why))
}

/// Says what a declaration would hide.
fn hidden(view: &CatalogueView, delta: &TopologyDelta, new: &Declared) -> Option<String> {
    let address = &new.address;
    let is_removed = |other: &Address| delta.removals.iter().any(|it| it.address == *other);
    let stays = |it: &Address| view.lookup(it).is_some_and(|it| !it.orphaned) && !is_removed(it);
    if let Some((other, why)) = sqs_conflict(view, new, delta.upserts.iter(), is_removed) {
        let name = other.name();
        return Some(format!(
            "{why}. To take that queue's place, add `name: {name}` to the spec of this Queue"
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
