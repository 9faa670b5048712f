//! Remembers where a connection may publish, so that a message costs no decision. A decision holds
//! until rights change or the credential expires, and for a minute at most.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Instant;

use millrace_access::Verb;
use millrace_node::CatalogueView;
use millrace_types::{Address, Refusal};
use parking_lot::Mutex;

use crate::auth::AuthLayer;
use crate::auth::authorize::next_look;
use crate::auth::authorize::subjects::SubjectScope;
use crate::base::caller::Caller;

pub(crate) struct PublishRights {
    client: Caller,
    addresses_max: usize,
    granted: Mutex<HashMap<Address, PublishGrant>>,
}

struct PublishGrant {
    /// Revision of the access rules before the decision.
    revision: u64,
    until: Instant,
    /// The subjects at an exchange, with the revision of the catalogue that has the rules.
    scope: Option<(u64, Arc<SubjectScope>)>,
}

impl PublishRights {
    /// All addresses are forgotten when one more than `addresses_max` comes.
    pub(crate) fn new(client: Caller, addresses_max: usize) -> Self {
        Self {
            client,
            addresses_max,
            granted: Mutex::default(),
        }
    }

    pub(super) const fn client(&self) -> &Caller {
        &self.client
    }

    /// True if the client may publish to the address without a new decision.
    pub(super) fn knows(&self, auth: &AuthLayer, address: &Address) -> bool {
        self.client.was_decided(auth.access().mode())
            || self.granted.lock().get(address).is_some_and(|grant| {
                grant.revision == auth.access().revision() && Instant::now() < grant.until
            })
    }

    pub(super) async fn check(&self, auth: &AuthLayer, address: &Address) -> Result<(), Refusal> {
        let revision = auth.access().revision();
        let admitted = auth.admit(&self.client, Verb::Publish, address).await?;
        let grant = PublishGrant {
            revision,
            until: Instant::now() + next_look(&admitted),
            scope: None,
        };
        let mut granted = self.granted.lock();
        if granted.len() >= self.addresses_max {
            granted.clear();
        }
        granted.insert(address.clone(), grant);
        Ok(())
    }

    /// The subjects that the rules in `view` leave to the client.
    pub(super) async fn scope(
        &self,
        auth: &AuthLayer,
        view: &CatalogueView,
        exchange: &Address,
    ) -> Result<Arc<SubjectScope>, Refusal> {
        let rights = auth.access().revision();
        if let Some(grant) = self.granted.lock().get(exchange)
            && let Some((catalogue, scope)) = &grant.scope
            && (grant.revision, *catalogue) == (rights, view.revision())
        {
            return Ok(Arc::clone(scope));
        }
        let scope = Arc::new(Box::pin(auth.subject_scope(&self.client, view, exchange)).await?);
        if let Some(grant) = self.granted.lock().get_mut(exchange)
            && grant.revision == rights
        {
            grant.scope = Some((view.revision(), Arc::clone(&scope)));
        }
        Ok(scope)
    }
}
