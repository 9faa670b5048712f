//! Remembers what a connection may receive at an exchange, so that a message costs no decision.
//! What it remembers ends when rights or the catalogue change, and after a minute.

use std::sync::Arc;
use std::time::Instant;

use millrace_access::{Mode, Verb};
use millrace_node::CatalogueView;
use millrace_types::{Address, ErrorCode, Refusal, SubjectFilter};
use tokio::sync::watch;

use super::SubjectScope;
use crate::auth::AuthLayer;
use crate::auth::authorize::next_look;
use crate::base::caller::Caller;

/// The subjects that one client may receive at one exchange.
#[derive(Debug)]
pub struct SubjectRights {
    client: Box<Client>,
    rights: watch::Receiver<u64>,
    catalogue: watch::Receiver<Arc<CatalogueView>>,
    consume: Grant,
    scope: SubjectScope,
    /// False until `scope` belongs to the view that `catalogue` has seen last.
    is_scope_known: bool,
}

#[derive(Debug)]
struct Client {
    cluster: AuthLayer,
    caller: Caller,
    exchange: Address,
}

/// How long a verb counts as granted.
#[derive(Clone, Copy, Debug)]
enum Grant {
    No,
    Until(Instant),
    /// Rights are not checked.
    UntilChange,
}

impl Grant {
    fn holds(self) -> bool {
        match self {
            Self::No => false,
            Self::Until(end) => Instant::now() < end,
            Self::UntilChange => true,
        }
    }
}

impl AuthLayer {
    /// Prepares the checks of a client at an exchange. Checks nothing yet.
    #[must_use]
    pub fn subject_rights(&self, caller: &Caller, exchange: &Address) -> SubjectRights {
        SubjectRights {
            client: Box::new(Client {
                cluster: self.clone(),
                caller: caller.clone().undecided(),
                exchange: exchange.clone(),
            }),
            rights: self.access().changes(),
            catalogue: self.broker().catalogue(),
            consume: Grant::No,
            scope: SubjectScope::default(),
            is_scope_known: false,
        }
    }
}

impl SubjectRights {
    /// The answer of `may_receive`, if it is known without waiting.
    #[must_use]
    pub fn receives_now(&self, subject: &str) -> Option<bool> {
        self.knows().then(|| self.scope.receives(subject))
    }

    /// Checks the verb `consume`, and that one pattern grants all subjects of the filter.
    /// Cancel-safe, as the other checks.
    ///
    /// # Errors
    /// `FORBIDDEN`, whether or not the exchange exists; `UNAUTHENTICATED`, `CREDENTIAL_EXPIRED`,
    /// `AUTHORIZATION_UNAVAILABLE`; `NO_SUCH_TOPIC`.
    #[crate::boxed]
    pub async fn check_filter(&mut self, filter: &SubjectFilter) -> Result<(), Refusal> {
        if !self.knows() {
            Box::pin(self.decide()).await?;
        }
        self.scope.check_filter(filter)
    }

    /// False if the rules by subject keep a message from the client.
    ///
    /// # Errors
    /// As `check_filter`, if the client may receive nothing at present. Its messages must be kept.
    #[crate::boxed]
    pub async fn may_receive(&mut self, subject: &str) -> Result<bool, Refusal> {
        if !self.knows() {
            Box::pin(self.decide()).await?;
        }
        Ok(self.scope.receives(subject))
    }

    fn knows(&self) -> bool {
        let is_open = matches!(self.consume, Grant::UntilChange);
        self.consume.holds()
            && !has_changed(&self.rights)
            && (is_open || (self.is_scope_known && !has_changed(&self.catalogue)))
    }

    async fn decide(&mut self) -> Result<(), Refusal> {
        let Client {
            cluster,
            caller,
            exchange,
        } = &*self.client;
        self.is_scope_known = false;
        if has_changed(&self.rights) {
            self.rights.mark_unchanged();
            self.consume = Grant::No;
        }
        if cluster.access().mode() == Mode::Open {
            (self.consume, self.scope) = (Grant::UntilChange, SubjectScope::default());
            return Ok(());
        }
        if !self.consume.holds() {
            let admitted = cluster
                .admit(caller, Verb::Consume, exchange)
                .await
                .map_err(shown)?;
            self.consume = Grant::Until(Instant::now() + next_look(&admitted));
        }
        // A view without the exchange would have no rules for it.
        let find = || cluster.broker().find(exchange);
        cluster.awaiting_catalogue(caller, find).await?;
        let view = self.catalogue.borrow_and_update().clone();
        self.scope = cluster.subject_scope(caller, &view, exchange).await?;
        self.is_scope_known = true;
        Ok(())
    }
}

fn has_changed<T>(changes: &watch::Receiver<T>) -> bool {
    changes.has_changed().unwrap_or(true)
}

/// The client has not named the exchange, so a refusal that hides it would only mislead.
fn shown(mut refusal: Refusal) -> Refusal {
    if refusal.code == ErrorCode::NoSuchTopic {
        refusal.code = ErrorCode::Forbidden;
    }
    refusal
}
