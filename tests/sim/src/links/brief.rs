//! A queue that a client fills, deletes and declares again while the link runs.

use std::collections::BTreeMap;
use std::sync::Arc;

use millrace_engine::catalogue::Declared;
use millrace_node::{Deletion, Wanted};
use millrace_types::{ErrorCode, Refusal};
use prost::Message as _;

use super::LinkClient;
use crate::declared;

impl LinkClient {
    /// Takes one step in the life of the queue.
    pub(super) async fn use_brief(&mut self) -> Result<(), Refusal> {
        if self.script.random.percent(35) {
            return self.delete_brief().await;
        }
        self.ledger.borrow_mut().is_brief_deleted = false;
        let declaring = self.script.call(|broker, _| async move {
            // A receiver decodes the declarations, and an empty one is valid.
            let object = Declared {
                wire: Default::default(),
                ..declared::declared_by_client(0)
            };
            let quotas = BTreeMap::from([(object.address.namespace().to_owned(), 1_000)]);
            let wanted = Wanted {
                object,
                compare: Arc::new(|_| Ok(())),
            };
            broker.declare(&[wanted], &quotas).await
        });
        declaring.await?;
        if self.script.random.percent(70) {
            let job = self.job().encode_to_vec();
            self.publish_to(declared::by_client(0), &job, None).await?;
        }
        Ok(())
    }

    pub(crate) async fn delete_brief(&self) -> Result<(), Refusal> {
        let deleting = self.script.call(|broker, _| async move {
            let queue = [declared::by_client(0)];
            broker.delete(&queue, Deletion::WithMessages).await
        });
        deleting.await?;
        let ledger = &mut *self.ledger.borrow_mut();
        ledger.is_brief_deleted |= !ledger.is_promoting;
        Ok(())
    }

    /// Its jobs; `None` if this side has no such queue.
    pub(crate) async fn brief(&self) -> Result<Option<Vec<String>>, Refusal> {
        match self.jobs_in(declared::by_client(0)).await {
            Err(refusal) if refusal.code == ErrorCode::NoSuchQueue => Ok(None),
            found => found.map(Some),
        }
    }
}
