//! Rights by subject. The rules of an exchange narrow `publish` and `consume` there: if it has any,
//! a caller may use only the subjects that a rule grants to it. They grant nothing by themselves,
//! and do not hold for the cluster's managers.

pub(crate) mod grants;
mod rights;

use std::fmt;

use millrace_access::{Access, Mode, Moment, Principal, Verb};
use millrace_engine::exchange::DeclaredExchange;
use millrace_node::CatalogueView;
use millrace_types::{Address, ErrorCode, Refusal, SubjectFilter};

use crate::auth::AuthLayer;
use crate::base::caller::Caller;
use crate::base::reply_subject::ReplySubject;
use grants::Granted;

pub use rights::SubjectRights;

/// The pattern of all subjects.
pub(crate) const ALL_SUBJECTS: &str = "#";

/// The subjects that one caller may use at one exchange.
#[derive(Debug, Default)]
pub(crate) struct SubjectScope(Option<Box<Narrowed>>);

#[derive(Debug)]
struct Narrowed {
    access: Access,
    /// Has its principal.
    caller: Caller,
    exchange: Address,
    publish: Granted,
    subscribe: Granted,
}

impl SubjectScope {
    /// True if the subject may be published to. Records no refusal.
    fn publishes(&self, subject: &str) -> bool {
        let narrowed = self.0.as_ref();
        narrowed.is_none_or(|it| it.publish.has_subject(subject))
    }

    /// True if a message with the subject may be delivered. Records no refusal, because the client
    /// has not asked for this message.
    fn receives(&self, subject: &str) -> bool {
        self.0
            .as_ref()
            .is_none_or(|it| it.subscribe.has_subject(subject) || it.access.mode() != Mode::Enforce)
    }

    /// # Errors
    /// `FORBIDDEN`, as the other checks.
    pub(crate) fn check_publish(&self, subject: &str) -> Result<(), Refusal> {
        self.check(Verb::Publish, &subject, |it| it.has_subject(subject))
    }

    /// Checks the subject at which a message asks for replies. A worker replies with its own
    /// rights, so the caller may name only what it could receive or publish itself.
    pub(crate) fn check_reply(&self, reply_to: &str) -> Result<(), Refusal> {
        let Some(narrowed) = &self.0 else {
            return Ok(());
        };
        let reply = ReplySubject::parse(reply_to).filter(|it| it.exchange == narrowed.exchange);
        reply.map_or(Ok(()), |it| self.check_reply_subject(&it.subject))
    }

    pub(crate) fn check_reply_subject(&self, subject: &str) -> Result<(), Refusal> {
        match self.publishes(subject) {
            true => Ok(()),
            false => self.check(Verb::Consume, &subject, |it| it.has_subject(subject)),
        }
    }

    fn check_filter(&self, filter: &SubjectFilter) -> Result<(), Refusal> {
        self.check(Verb::Consume, filter, |it| it.has_filter(filter))
    }

    fn check(
        &self,
        verb: Verb,
        subjects: &dyn fmt::Display,
        is_granted: impl Fn(&Granted) -> bool,
    ) -> Result<(), Refusal> {
        let Some(narrowed) = &self.0 else {
            return Ok(());
        };
        let granted = match verb {
            Verb::Publish => &narrowed.publish,
            _ => &narrowed.subscribe,
        };
        let Narrowed { access, caller, .. } = &**narrowed;
        let Some(principal) = caller.principal().filter(|_| !is_granted(granted)) else {
            return Ok(());
        };
        let refused = Err(outside(principal, verb, &narrowed.exchange, subjects));
        let call = (&**principal, verb, &narrowed.exchange);
        access.note(call, &refused, caller.source(), Moment::now());
        match access.mode() {
            Mode::Enforce => refused.map(drop),
            Mode::Audit | Mode::Open => Ok(()),
        }
    }
}

impl AuthLayer {
    /// False if `subject_scope` leaves all subjects to every caller.
    pub(crate) fn limits_subjects(
        &self,
        view: &CatalogueView,
        exchange: &Address,
    ) -> Result<bool, Refusal> {
        let has_rules = |it: &DeclaredExchange| !it.subjects.is_empty();
        Ok(self.access().mode() != Mode::Open
            && view.topology()?.exchange(exchange).is_some_and(has_rules))
    }

    /// The subjects that the rules in `view` leave to a caller. Does not check its verbs.
    ///
    /// # Errors
    /// `UNAUTHENTICATED`, `CREDENTIAL_EXPIRED`.
    pub(crate) async fn subject_scope(
        &self,
        caller: &Caller,
        view: &CatalogueView,
        exchange: &Address,
    ) -> Result<SubjectScope, Refusal> {
        let access = self.access();
        let declared = view.topology()?.exchange(exchange);
        let rules = declared.map_or(&[][..], |it| &it.subjects);
        if rules.is_empty() || access.mode() == Mode::Open {
            return Ok(SubjectScope(None));
        }
        let caller = Box::pin(self.admit_known(caller)).await?;
        let principal = match caller.principal() {
            Some(principal) if access.is_manager(principal) => return Ok(SubjectScope(None)),
            Some(principal) => principal.clone(),
            None if access.mode() == Mode::Enforce => self.identity(&caller).await?,
            None => return Ok(SubjectScope(None)),
        };
        Ok(SubjectScope(Some(Box::new(Narrowed {
            access: access.clone(),
            exchange: exchange.clone(),
            publish: Granted::of(rules, &principal, |rule| &rule.publish),
            subscribe: Granted::of(rules, &principal, |rule| &rule.subscribe),
            caller: caller.into_owned().proven(principal),
        }))))
    }

    /// True if a caller may publish to, or else receive, a subject of an exchange. Records no
    /// refusal, and gives no access.
    pub(crate) async fn may_use_subject(
        &self,
        caller: &Caller,
        verb: Verb,
        exchange: &Address,
        subject: &str,
    ) -> Result<bool, Refusal> {
        if self.access().mode() != Mode::Enforce {
            return Ok(true);
        }
        let caller = self.admit_known(caller).await?;
        if !self.try_grant(&caller, verb, exchange).await? {
            return Ok(false);
        }
        let view = self.broker().catalogue().borrow().clone();
        let scope = self.subject_scope(&caller, &view, exchange).await?;
        Ok(match verb {
            Verb::Publish => scope.publishes(subject),
            _ => scope.receives(subject),
        })
    }

    /// As `admit_all_subjects`, but records no refusal: a link asks every second.
    pub(crate) async fn may_receive_all_subjects(
        &self,
        caller: &Caller,
        exchange: &Address,
    ) -> Result<bool, Refusal> {
        if self.access().mode() != Mode::Enforce {
            return Ok(true);
        }
        let view = self.broker().catalogue().borrow().clone();
        let SubjectScope(narrowed) = self.subject_scope(caller, &view, exchange).await?;
        Ok(narrowed.is_none_or(|it| it.subscribe.has_pattern(ALL_SUBJECTS)))
    }

    /// Checks that the rules of an exchange let a caller publish to, or else receive, all subjects
    /// of a binding's pattern. Does not check its verbs. Passes for every other kind of object.
    pub(crate) async fn admit_pattern(
        &self,
        caller: &Caller,
        verb: Verb,
        address: &Address,
        pattern: &str,
    ) -> Result<(), Refusal> {
        if address.is_queue() || self.access().mode() == Mode::Open {
            return Ok(());
        }
        let mut view = self.broker().catalogue().borrow().clone();
        if view.lookup(address).is_none() {
            // An outdated view may lack the exchange, and with it its rules.
            let current = || self.broker().current_catalogue();
            view = self.awaiting_catalogue(caller, current).await?;
        }
        let scope = self.subject_scope(caller, &view, address).await?;
        scope.check(verb, &pattern, |it| it.has_pattern(pattern))
    }

    /// Checks that no rule by subject limits what a caller may receive. Does not check its verbs.
    ///
    /// # Errors
    /// `FORBIDDEN`; a retryable refusal if the catalogue has no leader.
    pub(crate) async fn admit_all_subjects(
        &self,
        caller: &Caller,
        exchange: &Address,
    ) -> Result<(), Refusal> {
        self.admit_pattern(caller, Verb::Consume, exchange, ALL_SUBJECTS)
            .await
    }
}

fn outside(
    principal: &Principal,
    verb: Verb,
    exchange: &Address,
    subjects: &dyn fmt::Display,
) -> Refusal {
    let (user, subjects) = (principal.user(), subjects.to_string());
    let (verb, action, field) = match verb {
        Verb::Publish => ("publish", "publish to", "publish"),
        _ => ("consume", "receive all of", "subscribe"),
    };
    let text = format!(
        "{user} may not {action} {subjects:?} at {exchange}: no rule in spec.subjects of the \
         Topic has a pattern for that under {field}"
    );
    Refusal::new(ErrorCode::Forbidden, text)
        .with("verb", verb)
        .with("object", exchange.to_string())
        .with("principal", user)
        .with("subject", subjects)
}
