//! The handle that the node's fronts and the cluster API share. Cheap to clone.

mod account_checks;
mod control_calls;
mod kept;
mod named_rights;
mod namespaces;
mod passwords;
mod provider;
mod records;
mod scram_logins;
mod signers;
mod token_reviews;

use std::collections::{BTreeSet, HashMap};
use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant, SystemTime};

use millrace_crds::access::{AccessFile, Issuer, Mode, Verb};
use millrace_crds::listeners::ListenerKind;
use tokio::sync::futures::OwnedNotified;
use tokio::sync::{Notify, watch};

use crate::accounts::Accounts;
use crate::audit::Trail;
use crate::certificate::ClientCertificate;
use crate::decisions::{Change, DecisionMemory, Opinion, Question};
use crate::failed_logins::FailedLogins;
use crate::figures::{Counter, DecisionCounter};
use crate::fingerprint::{Fingerprint, Fingerprints};
use crate::key_search::KeySearch;
use crate::policy::{Complaint, Grounds, Policy};
use crate::principal::{Principal, Proof};
use crate::protected::Protected;
use crate::reviews::Reviews;
use crate::tokens::{Generation, KnownTokens};
use crate::verifier::{TOLERANCE, Unproven};
use crate::waiters::Waiters;

pub use account_checks::CheckedAccounts;
pub use kept::KeptDecisions;
pub use named_rights::NamedRights;
pub use provider::Discovery;
pub use scram_logins::ScramLogin;
pub use signers::{AccountKey, DayKey, Signer, SigningSecret};

/// Upper bound for a name in a question to the operator. Only the name of a consumer group can be
/// longer, or empty; such a group needs a right to all groups of its namespace.
const ASKED_NAME_BYTES_MAX: usize = 1_024;

/// The time of a call, on both clocks.
#[derive(Clone, Copy, Debug)]
pub struct Moment {
    /// Clock that never goes back.
    pub clock: Instant,
    /// Seconds since 1970, which tokens refer to.
    pub wall: u64,
}

impl Moment {
    /// The current time.
    #[must_use]
    pub fn now() -> Self {
        let wall = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
        Self {
            clock: Instant::now(),
            wall: wall.map_or(0, |wall| wall.as_secs()),
        }
    }
}

/// Whether the operator may be asked about a single object. Lists avoid that, because they can have
/// a hundred thousand objects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Names {
    /// If the principal has no right to the whole namespace, the operator is asked about the
    /// object.
    Asked,
    /// The operator is asked only about the whole namespace. A right to the single object counts if
    /// it is known already.
    Known,
}

/// The answer of [`Access::look`]: whether a principal has a right.
#[derive(Debug)]
pub enum Look {
    /// The principal has the right.
    Allowed(Grounds),
    /// The principal does not have the right.
    Refused,
    /// The answer is not known, and the operator was asked. After its answer, the caller has to
    /// call [`Access::look`] again.
    Asked {
        /// Whether the right was granted before. If no answer comes soon, it still counts as
        /// granted.
        was_allowed: bool,
        /// Resolves when there is an answer.
        answered: Answered,
    },
}

/// Resolves when the operator has answered a question.
pub struct Answered(OwnedNotified);

impl fmt::Debug for Answered {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Answered")
    }
}

impl Answered {
    /// Waits until the operator has answered.
    pub async fn wait(self) {
        self.0.await;
    }
}

/// Exists as long as a call of the operator waits for questions.
struct Listener<'a>(&'a Access);

impl<'a> Listener<'a> {
    fn new(access: &'a Access) -> Self {
        lock(&access.0.decisions).listen(Instant::now());
        Self(access)
    }
}

impl Drop for Listener<'_> {
    fn drop(&mut self) {
        lock(&self.0.0.decisions).leave(Instant::now());
    }
}

/// Identifies clients, and decides which of their calls are allowed.
#[derive(Clone)]
pub struct Access(Arc<Shared>);

struct Shared {
    mode: AtomicU8,
    policy: Mutex<Arc<Policy>>,
    /// True if the node has a listener whose clients usually declare what they use.
    clients_declare: AtomicBool,
    is_file_invalid: AtomicBool,
    offers_scram: AtomicBool,
    serves_mqtt: AtomicBool,
    /// The namespaces that the cluster admits; `None` for all.
    namespaces: Mutex<Option<BTreeSet<String>>>,
    fingerprints: Fingerprints,
    tokens: Mutex<KnownTokens>,
    /// Access keys of ServiceAccounts by id; `None` until the operator has brought them.
    account_keys: Mutex<Option<HashMap<String, Signer>>>,
    decisions: Mutex<DecisionMemory>,
    waiting: Mutex<Waiters<Question>>,
    keys: KeySearch,
    provider: provider::ProviderState,
    accounts: Mutex<Accounts>,
    /// Notified at the first use of a ServiceAccount.
    account_used: Notify,
    /// Notified when the operator has checked ServiceAccounts.
    accounts_checked: Notify,
    reviews: Mutex<Reviews>,
    /// Notified when there is a token for the operator to review.
    review_wanted: Notify,
    /// Notified when a token was reviewed.
    reviewed: Notify,
    failed: Mutex<FailedLogins>,
    /// Notified when there is a question for the operator.
    asked: Notify,
    /// Grows with each change that may take away the right of an open stream.
    changes: watch::Sender<u64>,
    trail: Mutex<Trail>,
    logins: Counter,
    judged: DecisionCounter,
    would_refuse: Counter,
}

impl fmt::Debug for Access {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Access")
            .field("mode", &self.mode())
            .finish_non_exhaustive()
    }
}

/// No code panics while it holds one of the locks, and values are replaced as a whole.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Access {
    /// Allows everything until [`Access::replace`] is called. `key` is random, and new for each
    /// process.
    #[must_use]
    pub fn open(key: [u8; 32], now: Instant) -> Self {
        let fingerprints = Fingerprints::new(key);
        let file = AccessFile {
            mode: Mode::Open,
            ..AccessFile::default()
        };
        let (policy, _) = Policy::new(&file, &fingerprints);
        Self(Arc::new(Shared {
            mode: AtomicU8::new(Mode::Open as u8),
            policy: Mutex::new(Arc::new(policy)),
            clients_declare: AtomicBool::new(false),
            is_file_invalid: AtomicBool::new(false),
            offers_scram: AtomicBool::new(false),
            serves_mqtt: AtomicBool::new(false),
            namespaces: Mutex::default(),
            fingerprints,
            tokens: Mutex::default(),
            account_keys: Mutex::default(),
            decisions: Mutex::new(DecisionMemory::new(now)),
            waiting: Mutex::default(),
            keys: KeySearch::default(),
            provider: provider::ProviderState::default(),
            accounts: Mutex::default(),
            account_used: Notify::new(),
            accounts_checked: Notify::new(),
            reviews: Mutex::new(Reviews::new(now)),
            review_wanted: Notify::new(),
            reviewed: Notify::new(),
            failed: Mutex::default(),
            asked: Notify::new(),
            changes: watch::Sender::new(0),
            trail: Mutex::default(),
            logins: Counter::default(),
            judged: DecisionCounter::default(),
            would_refuse: Counter::default(),
        }))
    }

    /// Notes whether the access file had an error when it was last read.
    pub fn set_file_invalid(&self, is_invalid: bool) {
        self.0.is_file_invalid.store(is_invalid, Ordering::Relaxed);
    }

    /// True while the rules in use may differ from the access file.
    #[must_use]
    pub fn is_file_invalid(&self) -> bool {
        self.0.is_file_invalid.load(Ordering::Relaxed)
    }

    /// Notes a listener of the node. It counts for the access files that are prepared afterwards.
    pub fn add_listener(&self, kind: &ListenerKind) {
        let (declare, scram) = (&self.0.clients_declare, &self.0.offers_scram);
        declare.fetch_or(kind.clients_declare, Ordering::Relaxed);
        scram.fetch_or(kind.is_for_kafka(), Ordering::Relaxed);
        (self.0.serves_mqtt).fetch_or(kind.is_for_mqtt(), Ordering::Relaxed);
    }

    /// Prepares an access file. The caller has already read each user's `tokenFile` into `token`.
    #[must_use]
    pub fn prepare(&self, file: &AccessFile) -> (Policy, Vec<Complaint>) {
        let (mut policy, complaints) = Policy::new(file, &self.0.fingerprints);
        policy.clients_declare = self.0.clients_declare.load(Ordering::Relaxed);
        if self.0.offers_scram.load(Ordering::Relaxed) {
            policy.derive_scram(file, &self.0.fingerprints, &self.policy());
        }
        (policy, complaints)
    }

    /// Uses another access file from now on. Open streams check their rights again.
    pub fn replace(&self, policy: Policy) {
        let mode = policy.mode;
        lock(&self.0.trail).file_changed(mode);
        *lock(&self.0.policy) = Arc::new(policy);
        lock(&self.0.tokens).clear();
        self.0.mode.store(mode as u8, Ordering::Release);
        self.0.changes.send_modify(|changes| *changes += 1);
    }

    /// What happens to calls that are not allowed. Costs nothing.
    #[must_use]
    pub fn mode(&self) -> Mode {
        match self.0.mode.load(Ordering::Acquire) {
            mode if mode == Mode::Open as u8 => Mode::Open,
            mode if mode == Mode::Audit as u8 => Mode::Audit,
            _ => Mode::Enforce,
        }
    }

    fn policy(&self) -> Arc<Policy> {
        Arc::clone(&lock(&self.0.policy))
    }

    /// The accepted audiences. A token needs one of them.
    #[must_use]
    pub fn audiences(&self) -> Vec<String> {
        self.policy().verifier().audiences().to_vec()
    }

    /// Identifies the principal of a token. Does not check whether the token has expired, because a
    /// stream can stay open for longer than its token is valid; see [`Access::is_over`].
    ///
    /// # Errors
    /// The reason why the token proves nothing.
    pub fn identify(&self, token: &[u8], now: Moment) -> Result<Arc<Principal>, Unproven> {
        let fingerprint = self.0.fingerprints.of(token);
        // Certificates are remembered in the same table. They are public, and prove nothing
        // without a handshake.
        if let Some(principal) = lock(&self.0.tokens).find(&fingerprint, now.clock)
            && principal.proof != Proof::Certificate
        {
            return Ok(principal);
        }
        let generation = lock(&self.0.tokens).generation();
        let policy = self.policy();
        // A reviewed token is not remembered here, because a later review can end it.
        if let Some(reviewed) = self.reviewed(&policy, fingerprint, token, now) {
            return Ok(Arc::new(policy.limit(reviewed?, now.wall)?.principal));
        }
        let principal = match policy.user(&fingerprint) {
            Some(user) => Arc::clone(user),
            None => Arc::new(policy.homes.assign(self.verify(&policy, token, now)?)),
        };
        self.remember(generation, fingerprint, &principal, now);
        Ok(principal)
    }

    /// Whether clients can prove their identity by certificates.
    #[must_use]
    pub fn accepts_certificates(&self) -> bool {
        !self.policy().authorities.is_empty()
    }

    /// Identifies the principal of a certificate. Like [`Access::identify`], does not check whether
    /// it has expired.
    ///
    /// # Errors
    /// The reason why the certificate proves nothing.
    pub fn identify_certificate(
        &self,
        certificate: &ClientCertificate,
        now: Moment,
    ) -> Result<Arc<Principal>, Unproven> {
        let fingerprint = self.0.fingerprints.of(certificate.chain_hash());
        if !certificate.is_of_broker()
            && let Some(principal) = lock(&self.0.tokens).find(&fingerprint, now.clock)
        {
            return Ok(principal);
        }
        let generation = lock(&self.0.tokens).generation();
        let policy = self.policy();
        let principal = policy.authorities.verify(certificate, now.wall)?;
        let principal = Arc::new(policy.homes.assign(principal));
        self.remember(generation, fingerprint, &principal, now);
        Ok(principal)
    }

    fn remember(
        &self,
        verified_in: Generation,
        fingerprint: Fingerprint,
        principal: &Arc<Principal>,
        now: Moment,
    ) {
        self.0.logins.add(&[principal.proof.name(), "accepted"]);
        lock(&self.0.tokens).insert(fingerprint, Arc::clone(principal), verified_in, now.clock);
    }

    fn verify(&self, policy: &Policy, token: &[u8], now: Moment) -> Result<Principal, Unproven> {
        if let Some(verified) = self.verify_oidc(policy, token, now) {
            return verified;
        }
        let verified = policy.verifier().verify(token, now.wall)?;
        let verified = policy.limit(verified, now.wall)?;
        if let Some(issued) = verified.issued {
            // A new token shows that the API server works.
            let age = Duration::from_secs(now.wall.saturating_sub(issued));
            let issued = now.clock.checked_sub(age);
            issued.inspect(|issued| lock(&self.0.decisions).reached(*issued));
        }
        Ok(verified.principal)
    }

    /// Whether the credential of a principal has expired or is denied.
    ///
    /// # Errors
    /// `Expired`, `Deleted`, `Withdrawn`, or a reason because of `deny`.
    pub fn is_over(&self, principal: &Principal, now: Moment) -> Result<(), Unproven> {
        let policy = self.policy();
        policy.deny.check(principal)?;
        if principal.proof == Proof::AccessKey && !self.has_key_of(principal) {
            return Err(Unproven::Withdrawn);
        }
        if policy.asks_operator
            && let Some(account) = &principal.account
            && self.is_deleted(account, now.clock)
        {
            return Err(Unproven::Deleted);
        }
        let Some(until) = principal.until else {
            return Ok(());
        };
        let until = until.saturating_add(TOLERANCE.as_secs());
        if now.wall < until {
            return Ok(());
        }
        // Certificates get no grace: without revocation lists, their end has to hold. A provider
        // issues tokens without the API server.
        if matches!(principal.proof, Proof::Certificate | Proof::Oidc) {
            return Err(Unproven::Expired);
        }
        // Clients get no new tokens while the API server is away.
        let grace = policy.outage_grace.as_secs();
        let is_outage = policy.asks_operator && lock(&self.0.decisions).is_cut_off(now.clock);
        match is_outage && now.wall < until.saturating_add(grace) {
            true => Ok(()),
            false => Err(Unproven::Expired),
        }
    }

    /// True if a principal may do everything.
    #[must_use]
    pub fn is_manager(&self, principal: &Principal) -> bool {
        self.policy().is_manager(principal)
    }

    /// Whether the access file itself grants a right.
    #[must_use]
    pub fn grants(&self, principal: &Principal, verb: Verb, object: &impl Protected) -> bool {
        self.policy().grounds(principal, verb, object).is_some()
    }

    /// Whether a principal has a right, as far as it is known. Asks the operator if necessary,
    /// without waiting for its answer.
    #[must_use]
    pub fn look(
        &self,
        principal: &Principal,
        (verb, object, names): (Verb, &impl Protected, Names),
        now: Moment,
    ) -> Look {
        let policy = self.policy();
        let grounds = policy.grounds(principal, verb, object);
        if grounds != Some(Grounds::Manager) && self.is_closed(object) {
            return Look::Refused;
        }
        if let Some(grounds) = grounds {
            return Look::Allowed(grounds);
        }
        if !policy.asks_operator {
            return Look::Refused;
        }
        let all = Question::about(&principal.subject, verb, object);
        let one = match object.name().len() {
            1..=ASKED_NAME_BYTES_MAX => all.of_name(object.name()),
            _ => all.clone(),
        };
        let limit = policy.fail_static_for;
        let mut decisions = lock(&self.0.decisions);
        // Most rights are for a whole namespace, so that question comes first. The operator is
        // asked about the single object only if the namespace was refused, or if only the right to
        // the object was granted before.
        let asked = if decisions.was_allowed(&one) && !decisions.was_allowed(&all) {
            (decisions.opinion(&one, limit, now.clock), one)
        } else {
            match decisions.opinion(&all, limit, now.clock) {
                Opinion::Refused if names == Names::Asked => {
                    (decisions.opinion(&one, limit, now.clock), one)
                }
                opinion => (opinion, all),
            }
        };
        let (opinion, question) = asked;
        if decisions.has_waiting() {
            self.0.asked.notify_one();
        }
        let was_allowed = match opinion {
            Opinion::Allowed => return Look::Allowed(Grounds::Operator),
            Opinion::Refused => return Look::Refused,
            Opinion::Unconfirmed if !decisions.is_attended(now.clock) => {
                return Look::Allowed(Grounds::Operator);
            }
            Opinion::Unconfirmed => true,
            Opinion::Unknown => false,
        };
        // No answer can be missed here: `decide` takes the lock of the decisions first, which this
        // function still holds.
        let answered = lock(&self.0.waiting).join(question);
        Look::Asked {
            was_allowed,
            answered: Answered(answered.notified_owned()),
        }
    }

    /// The questions that the operator has to answer next. Waits for up to `wait` while there are
    /// none, and no key is missing.
    pub async fn questions(&self, wait: Duration) -> Vec<Question> {
        let until = tokio::time::Instant::now() + wait;
        let _listener = Listener::new(self);
        loop {
            let (questions, again_at) = {
                let mut decisions = lock(&self.0.decisions);
                (decisions.take(Instant::now()), decisions.again_at())
            };
            let is_over = self.0.keys.is_wanted() || tokio::time::Instant::now() >= until;
            if !questions.is_empty() || is_over {
                return questions;
            }
            let again = again_at.map_or(until, |at| until.min(at.into()));
            tokio::select! {
                () = self.0.asked.notified() => {}
                () = tokio::time::sleep_until(again) => {}
            }
        }
    }

    /// Whether the operator has to read the newest keys of the issuers. Says so once for each
    /// search.
    #[must_use]
    pub fn misses_key(&self) -> bool {
        self.0.keys.tell()
    }

    /// Uses the newest keys of the issuers until there is another access file.
    pub fn renew_keys(&self, issuers: &[Issuer]) {
        self.policy().use_issuers(issuers);
        lock(&self.0.tokens).clear();
        self.0.keys.end();
    }

    /// Waits until the operator has brought the newest keys, for two seconds at most. Returns
    /// whether it has, so that a token with an unknown key has to be verified again.
    pub async fn newest_keys(&self) -> bool {
        let now = Instant::now();
        let is_attended = lock(&self.0.decisions).is_attended(now);
        if !is_attended || !self.policy().asks_operator {
            return false;
        }
        let Some(waiting) = self.0.keys.begin(now) else {
            return false;
        };
        self.0.asked.notify_one();
        waiting.end().await
    }

    /// Notes a decision of the API server.
    pub fn decide(&self, question: Question, allowed: bool, now: Moment) {
        let change = {
            let mut decisions = lock(&self.0.decisions);
            let change = decisions.decide(question.clone(), allowed, now.clock);
            if decisions.has_waiting() {
                self.0.asked.notify_one();
            }
            change
        };
        if let Some(waiting) = lock(&self.0.waiting).remove(&question) {
            waiting.notify_waiters();
        }
        if change == Change::Withdrawn {
            self.0.changes.send_modify(|changes| *changes += 1);
        }
    }

    /// A number that grows with each change that may take a right away.
    #[must_use]
    pub fn revision(&self) -> u64 {
        *self.0.changes.borrow()
    }

    /// Lets all open streams check again whether they may go on.
    pub fn check_streams_again(&self) {
        self.0.changes.send_modify(|changes| *changes += 1);
    }

    /// Notifies of changes that may take a right away from an open stream.
    #[must_use]
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.0.changes.subscribe()
    }
}

#[cfg(test)]
mod tests;
