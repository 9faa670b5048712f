//! The ServiceAccount of the broker pods, and the token of their control port.

use std::collections::BTreeMap;

use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::{Secret, ServiceAccount};

use super::meta;
use crate::cluster::desired::Desired;
use crate::names;
use crate::token::Token;

/// Mounts no API token, because brokers never call the API server.
pub(super) fn service_account(desired: &Desired) -> ServiceAccount {
    ServiceAccount {
        metadata: meta(desired, desired.key.service_account()),
        automount_service_account_token: Some(false),
        ..ServiceAccount::default()
    }
}

pub(super) fn control_secret(desired: &Desired, token: &Token) -> Secret {
    let data = ByteString(token.reveal().as_bytes().to_vec());
    Secret {
        metadata: meta(desired, desired.key.control_secret()),
        type_: Some("Opaque".to_owned()),
        data: Some(BTreeMap::from([(names::TOKEN_KEY.to_owned(), data)])),
        ..Secret::default()
    }
}
