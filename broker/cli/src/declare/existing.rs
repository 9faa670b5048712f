//! Compares an existing queue or topic with the settings that the broker cannot compare.

use std::time::Duration;

use millrace_client::{Client, Code};
use millrace_crds::spec;
use millrace_proto::v1::topology_object::Spec;
use serde_json::json;

use super::resource::Declaration;
use super::setting::at;
use crate::exit::Failure;
use crate::{call, tell};

/// Fails if the queue or topic exists with another value for one of [`Declaration::unsent`].
pub(super) async fn compare(
    client: &Client,
    declaration: &Declaration,
    timeout: Duration,
) -> Result<(), Failure> {
    if declaration.unsent.is_empty() {
        return Ok(());
    }
    let address = declaration.object.address.as_str();
    let describe = || async move {
        match client.admin().describe(address).await {
            Ok(found) => Ok(found.declared.and_then(|it| it.spec)),
            Err(error) if error.is_not_found() => Ok(None),
            Err(error) if error.code == Code::PermissionDenied => {
                for (path, _) in &declaration.unsent {
                    let text = "is not compared without the permission to browse";
                    tell::line(format_args!("warning: {address}: {path} {text}"));
                }
                Ok(None)
            }
            Err(error) => Err(error),
        }
    };
    let existing = match call::repeat(client, "cannot declare", timeout, describe).await? {
        Some(Spec::Queue(wire)) => json!(spec::queue(&wire)),
        Some(Spec::Topic(wire)) => json!(spec::topic(&wire)),
        None => return Ok(()),
    };
    for (path, wants) in &declaration.unsent {
        if let Some(has) = at(&existing, path).filter(|has| *has != wants) {
            return Err(Failure::failed(format_args!(
                "{address} exists with {path} {has}, and is declared with {wants}"
            )));
        }
    }
    Ok(())
}
