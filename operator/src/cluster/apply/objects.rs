//! Applies and deletes the objects that a cluster owns.
//!
//! Promises: an object is stored only if a dry run has kept the fields that the operator depends
//! on. An object is deleted for a replacement only if that has passed a dry run.

use std::time::Instant;

use kube::Api;
use kube::api::{DeleteParams, DynamicObject, Patch, PatchParams, PostParams, Preconditions};
use serde_json::{Value, json};

use super::{ApplyError, UNPROCESSABLE, failed};
use crate::cluster::desired::Desired;
use crate::cluster::facts::{Observed, Rejection};
use crate::cluster::object::{Kind, Object};
use crate::cluster::plan::Step;
use crate::context::Context;
use crate::names::{ClusterKey, FIELD_MANAGER};
use crate::reasons;

/// Carries out a step that applies or deletes an object; does nothing for other steps.
pub(super) async fn write(
    ctx: &Context,
    desired: &Desired,
    observed: &Observed,
    step: &Step,
) -> Result<(), ApplyError> {
    let writer = Writer {
        ctx,
        cluster: &desired.key,
        what: step.words(),
    };
    match step {
        Step::Apply(object) => {
            // Admission may have added to the claim template, which an update cannot take back.
            let set = observed
                .stored(object)
                .filter(|_| object.kind == Kind::StatefulSet);
            match set.and_then(|it| it["metadata"]["uid"].as_str()) {
                Some(uid) => writer.remake(object, uid).await,
                None => writer.apply(object).await,
            }
        }
        Step::Remake { object, uid } => writer.remake(object, uid).await,
        Step::Delete { kind, name, uid } => {
            let how = DeleteParams::background();
            writer.delete((*kind, name), uid, how).await
        }
        _ => Ok(()),
    }
}

struct Writer<'a> {
    ctx: &'a Context,
    cluster: &'a ClusterKey,
    /// What the step does, for errors.
    what: String,
}

impl Writer<'_> {
    async fn apply(&self, object: &Object) -> Result<(), ApplyError> {
        let parameters = PatchParams::apply(FIELD_MANAGER);
        self.check(
            object,
            &self.patch(object, parameters.clone().dry_run()).await?,
        )?;
        let stored = self.patch(object, parameters).await?;
        let (cluster, title) = (self.cluster, object.title());
        let (kind, name) = (object.kind.name(), &object.name);
        tracing::info!(%cluster, kind, name, "object is applied");
        if !object.is_in(&stored) {
            let fields = object.differences(&stored);
            tracing::info!(%cluster, object = title, ?fields, "admission has changed the object");
            let receipts = &self.ctx.refusals.receipts;
            receipts.note(cluster, &title, object.receipt(&stored), Instant::now());
        }
        Ok(())
    }

    /// Returns the object as the API server stores it.
    async fn patch(&self, object: &Object, how: PatchParams) -> Result<Value, ApplyError> {
        let (api, name, forced) = (self.api(object.kind), &object.name, how.clone().force());
        let stored = match api.patch(name, &forced, &Patch::Apply(&object.body)).await {
            // Another writer has changed the field that identifies a list item, such as the number
            // of a port. Server-side apply would add the wanted item next to the changed one, and
            // both would have the same name. A merge patch replaces the whole list instead.
            Err(kube::Error::Api(status)) if status.code == UNPROCESSABLE => {
                let merged = api.patch(name, &how, &Patch::Merge(&object.body)).await;
                // If the object itself is invalid, only the first answer says what is wrong.
                merged.map_err(|_| kube::Error::Api(status))
            }
            other => other,
        };
        stored
            .map(|it| json!(it))
            .map_err(|it| failed(&self.what, it))
    }

    /// Applies an object, or else deletes the existing one if only that is in the way.
    async fn remake(&self, object: &Object, uid: &str) -> Result<(), ApplyError> {
        match self.apply(object).await {
            Err(ApplyError::Rejected(it)) if it.reason == reasons::OBJECT_INVALID => {}
            other => return other,
        }
        match self.rehearse(object, &object.name).await {
            // The API server looks for the name last, after admission and validation.
            Err(kube::Error::Api(status)) if status.is_already_exists() => {}
            other => drop(other.map_err(|it| failed(&self.what, it))?),
        }
        // Only under a free name does it show what admission makes of the object.
        if let Ok(stored) = self.rehearse(object, &format!("{}-dry", object.name)).await {
            self.check(object, &stored)?;
        }
        let how = DeleteParams::orphan();
        self.delete((object.kind, &object.name), uid, how).await
    }

    /// Creates an object in a dry run.
    async fn rehearse(&self, object: &Object, name: &str) -> kube::Result<Value> {
        let copy = serde_json::from_value(object.body.clone());
        let mut copy: DynamicObject = copy.map_err(kube::Error::SerdeError)?;
        copy.metadata.name = Some(name.to_owned());
        let how = PostParams {
            dry_run: true,
            field_manager: Some(FIELD_MANAGER.to_owned()),
        };
        let created = self.api(object.kind).create(&how, &copy).await?;
        Ok(json!(created))
    }

    fn check(&self, object: &Object, stored: &Value) -> Result<(), ApplyError> {
        match object.broken_field(stored) {
            Some(field) => Err(ApplyError::Rejected(Rejection::of_change(
                &self.what, &field,
            ))),
            None => Ok(()),
        }
    }

    /// Succeeds also if the object is gone or has another uid: then it was deleted already.
    async fn delete(
        &self,
        (kind, name): (Kind, &str),
        uid: &str,
        how: DeleteParams,
    ) -> Result<(), ApplyError> {
        let how = how.preconditions(Preconditions {
            uid: Some(uid.to_owned()),
            resource_version: None,
        });
        tracing::info!(cluster = %self.cluster, kind = kind.name(), name, "object is deleted");
        match self.api(kind).delete(name, &how).await {
            Err(kube::Error::Api(it)) if it.is_not_found() || it.is_conflict() => Ok(()),
            other => other.map(drop).map_err(|it| failed(&self.what, it)),
        }
    }

    fn api(&self, kind: Kind) -> Api<DynamicObject> {
        let namespace = &self.cluster.namespace;
        Api::namespaced_with(self.ctx.client.clone(), namespace, &kind.api_resource())
    }
}
