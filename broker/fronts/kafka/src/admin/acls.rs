//! The APIs for access control lists, which answer as a Kafka broker without an authorizer does.
//! Tools and MirrorMaker know that answer, and go on.

use kafka_protocol::ResponseError;
use kafka_protocol::messages::create_acls_response::AclCreationResult;
use kafka_protocol::messages::delete_acls_response::DeleteAclsFilterResult;
use kafka_protocol::messages::{CreateAclsResponse, DeleteAclsResponse, DescribeAclsResponse};
use kafka_protocol::protocol::StrBytes;

use crate::call::Call;
use crate::reader::{Malformed, Reader};

const REASON: &str =
    "Millrace has no ACLs: permissions are Kubernetes' roles, or in the access file";

/// Counts no refusal: tools ask at intervals to learn whether there are ACLs.
pub(crate) async fn describe_acls(
    call: &Call,
    body: &mut Reader,
) -> Result<DescribeAclsResponse, Malformed> {
    skip_rule(call, body)?;
    Ok(DescribeAclsResponse::default()
        .with_error_code(ResponseError::SecurityDisabled.code())
        .with_error_message(Some(StrBytes::from_static_str(REASON))))
}

pub(crate) async fn create_acls(
    call: &Call,
    body: &mut Reader,
) -> Result<CreateAclsResponse, Malformed> {
    let refused = AclCreationResult::default()
        .with_error_code(ResponseError::SecurityDisabled.code())
        .with_error_message(Some(StrBytes::from_static_str(REASON)));
    let results = vec![refused; body.array(|it| skip_rule(call, it))?.len()];
    for _ in &results {
        call.count_unsupported(REASON);
    }
    Ok(CreateAclsResponse::default().with_results(results))
}

pub(crate) async fn delete_acls(
    call: &Call,
    body: &mut Reader,
) -> Result<DeleteAclsResponse, Malformed> {
    let refused = DeleteAclsFilterResult::default()
        .with_error_code(ResponseError::SecurityDisabled.code())
        .with_error_message(Some(StrBytes::from_static_str(REASON)));
    let results = vec![refused; body.array(|it| skip_rule(call, it))?.len()];
    for _ in &results {
        call.count_unsupported(REASON);
    }
    Ok(DeleteAclsResponse::default().with_filter_results(results))
}

/// Skips a rule, or a filter for rules: both have the same fields.
fn skip_rule(call: &Call, rule: &mut Reader) -> Result<(), Malformed> {
    let (_resource_type, _name) = (rule.i8()?, rule.nullable_string()?);
    let _pattern_type = (call.version >= 1).then(|| rule.i8()).transpose()?;
    let (_principal, _host) = (rule.nullable_string()?, rule.nullable_string()?);
    let (_operation, _permission) = (rule.i8()?, rule.i8()?);
    rule.tags()
}
