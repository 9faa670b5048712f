//! The APIs for the quotas of clients. There are none: quotas are those of namespaces.

use kafka_protocol::ResponseError;
use kafka_protocol::messages::alter_client_quotas_response::{EntityData, EntryData};
use kafka_protocol::messages::{AlterClientQuotasResponse, DescribeClientQuotasResponse};
use kafka_protocol::protocol::StrBytes;

use crate::call::Call;
use crate::reader::{Malformed, Reader};

const REASON: &str = "Millrace has quotas for namespaces, not for clients; nothing was changed";

pub(crate) async fn describe_quotas(
    _: &Call,
    _: &mut Reader,
) -> Result<DescribeClientQuotasResponse, Malformed> {
    Ok(DescribeClientQuotasResponse::default().with_error_message(None))
}

pub(crate) async fn alter_quotas(
    call: &Call,
    body: &mut Reader,
) -> Result<AlterClientQuotasResponse, Malformed> {
    let entries = body.array(|entry| {
        let entity = entry.array(|part| {
            let named = EntityData::default()
                .with_entity_type(part.string()?)
                .with_entity_name(part.nullable_string()?);
            part.tags().map(|()| named)
        })?;
        let _changes = entry.array(|it| Ok((it.string()?, it.i64()?, it.bool()?, it.tags()?)))?;
        entry.tags()?;
        Ok(EntryData::default()
            .with_entity(entity)
            .with_error_code(ResponseError::PolicyViolation.code())
            .with_error_message(Some(StrBytes::from_static_str(REASON))))
    })?;
    call.count_unsupported(REASON);
    Ok(AlterClientQuotasResponse::default().with_entries(entries))
}
