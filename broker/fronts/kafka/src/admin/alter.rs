//! AlterConfigs and IncrementalAlterConfigs. All changes of one topic are made together, or none.

use kafka_protocol::ResponseError;
use kafka_protocol::messages::{
    AlterConfigsResponse, IncrementalAlterConfigsResponse, alter_configs_response,
    incremental_alter_configs_response,
};
use kafka_protocol::protocol::StrBytes;
use millrace_proto::v1;
use millrace_types::Refusal;

use super::describe::without_settings;
use super::fault::{AdminFault, verdict};
use super::settings::{self, Edit};
use super::{BROKER, TOPIC, for_all};
use crate::call::Call;
use crate::reader::{Malformed, Reader};

/// The operations of IncrementalAlterConfigs.
const SET: i8 = 0;
const DELETE: i8 = 1;
const APPEND: i8 = 2;
const SUBTRACT: i8 = 3;

/// What becomes of the settings that a request does not name.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Unnamed {
    Stay,
    GetDefaults,
}

struct Alteration {
    kind: i8,
    name: StrBytes,
    changes: Vec<SettingChange>,
    unnamed: Unnamed,
    is_trial: bool,
}

struct SettingChange {
    name: StrBytes,
    operation: i8,
    value: Option<StrBytes>,
}

/// A resource of a request, and its result.
type Altered = (Alteration, Result<(), AdminFault>);

pub(crate) async fn alter_configs(
    call: &Call,
    body: &mut Reader,
) -> Result<AlterConfigsResponse, Malformed> {
    let altered = alter_all(call, body, Unnamed::GetDefaults).await?;
    let responses = altered.into_iter().map(|(resource, result)| {
        let (code, text) = verdict(call, &result);
        alter_configs_response::AlterConfigsResourceResponse::default()
            .with_resource_type(resource.kind)
            .with_resource_name(resource.name)
            .with_error_code(code)
            .with_error_message(text)
    });
    Ok(AlterConfigsResponse::default().with_responses(responses.collect()))
}

pub(crate) async fn incremental_alter_configs(
    call: &Call,
    body: &mut Reader,
) -> Result<IncrementalAlterConfigsResponse, Malformed> {
    let altered = alter_all(call, body, Unnamed::Stay).await?;
    let responses = altered.into_iter().map(|(resource, result)| {
        let (code, text) = verdict(call, &result);
        incremental_alter_configs_response::AlterConfigsResourceResponse::default()
            .with_resource_type(resource.kind)
            .with_resource_name(resource.name)
            .with_error_code(code)
            .with_error_message(text)
    });
    Ok(IncrementalAlterConfigsResponse::default().with_responses(responses.collect()))
}

async fn alter_all(
    call: &Call,
    body: &mut Reader,
    unnamed: Unnamed,
) -> Result<Vec<Altered>, Malformed> {
    let mut resources = body.array(|resource| {
        let (kind, name) = (resource.i8()?, resource.string()?);
        let changes = resource.array(|change| SettingChange::read(change, unnamed))?;
        resource.tags()?;
        Ok(Alteration {
            kind,
            name,
            changes,
            unnamed,
            is_trial: false,
        })
    })?;
    let is_trial = body.bool()?;
    resources.iter_mut().for_each(|it| it.is_trial = is_trial);
    Ok(for_all(resources, |resource| resource.answer(call)).await)
}

impl SettingChange {
    fn read(change: &mut Reader, unnamed: Unnamed) -> Result<Self, Malformed> {
        let name = change.string()?;
        let operation = (unnamed == Unnamed::Stay).then(|| change.i8());
        let (operation, value) = (operation.transpose()?, change.nullable_string()?);
        change.tags()?;
        Ok(Self {
            name,
            operation: operation.unwrap_or(if value.is_some() { SET } else { DELETE }),
            value,
        })
    }

    fn edit(&self) -> Result<(&str, Edit<'_>), AdminFault> {
        let name = self.name.as_str();
        let edit = match (self.operation, self.value.as_deref()) {
            (DELETE, _) => Edit::Delete,
            (SET, Some(value)) => Edit::Set(value),
            (APPEND, Some(value)) => Edit::Append(value),
            (SUBTRACT, Some(value)) => Edit::Subtract(value),
            (operation, _) => {
                let text = format!("{name:?}: operation {operation} is unknown or needs a value");
                return Err(AdminFault::new(ResponseError::InvalidRequest, text));
            }
        };
        Ok((name, edit))
    }
}

impl Alteration {
    async fn answer(self, call: &Call) -> Altered {
        let result = self.apply(call).await;
        (self, result)
    }

    async fn apply(&self, call: &Call) -> Result<(), AdminFault> {
        match self.kind {
            TOPIC => {}
            BROKER => {
                let text = "brokers have their settings from the BrokerCluster, or from the \
                            options of `millrace serve`";
                return Err(AdminFault::new(ResponseError::PolicyViolation, text));
            }
            _ => return Err(without_settings()),
        }
        let address = call.address(&self.name)?;
        let edits: Result<Vec<_>, _> = self.changes.iter().map(SettingChange::edit).collect();
        let edits = edits?;
        let change = |spec: &mut v1::TopicSpec| -> Result<(), Refusal> {
            if self.unnamed == Unnamed::GetDefaults {
                settings::reset(spec);
            }
            for (name, edit) in &edits {
                settings::edit(spec, name, *edit)?;
            }
            Ok(())
        };
        let (cluster, caller) = (&call.cluster, &call.caller);
        Ok(match self.is_trial {
            true => cluster.check_topic_change(caller, &address, &change).await,
            false => cluster.change_topic(caller, &address, &change).await,
        }?)
    }
}
