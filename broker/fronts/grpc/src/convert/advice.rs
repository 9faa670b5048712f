//! Adds the command that helps to the text of a refusal.

use millrace_types::{Address, ErrorCode, Refusal};

const COMMAND: &str = "`millrace declare ";

/// Says how a missing queue or topic is created. The advice depends on the address alone, so it
/// does not tell a hidden queue from a missing one.
pub(super) fn added(mut refusal: Refusal) -> Refusal {
    let is_missing = matches!(
        refusal.code,
        ErrorCode::NoSuchQueue | ErrorCode::NoSuchTopic
    );
    // The refusal of a forwarded call has the advice already.
    if !is_missing || refusal.message.contains(COMMAND) {
        return refusal;
    }
    // A reply inbox has an address of another form, and cannot be declared.
    let address = refusal.metadata.get("address");
    let Some(address) = address.and_then(|it| it.parse::<Address>().ok()) else {
        return refusal;
    };
    let (kind, resource) = match address.is_queue() {
        true => ("queue", "Queue"),
        false => ("topic", "Topic"),
    };
    // Other names could mean something to the shell into which the command is pasted.
    let name = match address.has_plain_name() {
        true => address.name(),
        false => "NAME",
    };
    let namespace = address.namespace();
    refusal.message +=
        &format!("; {COMMAND}{kind}/{namespace}/{name}` or a {resource} in YAML creates it");
    refusal
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_is_named_once_and_only_where_it_helps() {
        for (address, declared) in [
            ("queue/a/b", Some("queue/a/b")),
            ("queue/a/b/dead", Some("queue/a/b")),
            ("topic/a/$(b)", Some("topic/a/NAME")),
            ("reply/1/2", None),
        ] {
            let refusal = Refusal::new(ErrorCode::NoSuchQueue, "none").with("address", address);
            let text = added(added(refusal)).message;
            let commands: Vec<&str> = text.split('`').skip(1).step_by(2).collect();
            let expected = declared.map(|it| format!("millrace declare {it}"));
            assert_eq!(commands, expected.as_slice());
        }
    }
}
