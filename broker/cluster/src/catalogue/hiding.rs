//! Refuses YAML that would give a name in use to something else, and so hide messages from the
//! clients that use it: the claim of a virtual host, or a queue with the name of a stream.

use millrace_node::{Broker, CatalogueView, TopologyDelta};
use millrace_types::{Address, ErrorCode, Refusal};

use super::virtual_hosts::{claim, claimed, hashed};

/// Checks a change by resources or a topology file before it is applied.
///
/// # Errors
/// `INVALID_ARGUMENT` with the address; a retryable refusal if the catalogue cannot be read now.
#[crate::boxed]
pub async fn check_hides_nothing(broker: &Broker, delta: &TopologyDelta) -> Result<(), Refusal> {
    let mut view = broker.catalogue().borrow().clone();
    let addresses = || delta.upserts.iter().map(|it| &it.address);
    if addresses().any(|it| claimed(it).is_some() || hidden(&view, delta, it).is_some()) {
        view = broker.current_catalogue().await?;
    }
    for address in addresses() {
        if let Some(why) = hidden(&view, delta, address) {
            let refusal = Refusal::new(ErrorCode::InvalidArgument, format!("{address}: {why}"));
            return Err(refusal.with("address", address.to_string()));
        }
    }
    Ok(())
}

/// Says what a declaration would hide.
fn hidden(view: &CatalogueView, delta: &TopologyDelta, address: &Address) -> Option<String> {
    let stays = |other: &Address| {
        view.lookup(other).is_some_and(|it| !it.orphaned)
            && !delta.removals.iter().any(|it| it.address == *other)
    };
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
