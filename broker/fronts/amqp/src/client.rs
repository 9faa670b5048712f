//! What the tasks of one connection share: the client's identity and virtual host, the way to its
//! socket, and the signals that end the connection.

use std::sync::atomic::AtomicUsize;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use millrace_cluster::{Caller, Cluster, Kind, QueueOwner, RepeatingPublisher, RetryPolicy};
use millrace_front::{Link, ListenerSettings, Reservation};
use millrace_types::{Address, ErrorCode, Refusal};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::connection::Locks;
use crate::fault::{Code, Fault};
use crate::names;
use crate::outbox::Outbox;
use crate::pacer::Pacer;
use crate::wire::Reply;

/// Clients of AMQP repeat no method, so a call waits this long for a leader.
pub(crate) const LEADER_WAIT: RetryPolicy =
    RetryPolicy::up_to(Duration::from_secs(60)).at_least_once();

#[derive(Debug)]
pub(crate) struct Client {
    pub(crate) cluster: Cluster,
    pub(crate) settings: Arc<ListenerSettings>,
    pub(crate) link: Link,
    pub(crate) outbox: Arc<Outbox>,
    pub(crate) terms: Terms,
    pub(crate) publisher: RepeatingPublisher,
    pub(crate) locks: Locks,
    pub(crate) pacer: Pacer,
    /// Changes when the client sends a new secret.
    pub(crate) callers: watch::Sender<Caller>,
    /// Cancelled when the client is gone, or its channels have had their time to finish.
    pub(crate) lost: CancellationToken,
    /// Number of messages that wait in transactions.
    pub(crate) uncommitted: AtomicUsize,
    pub(crate) alarms: Alarms,
}

/// The result of the handshake.
#[derive(Debug)]
pub(crate) struct Terms {
    /// The proven user; the name of the login if rights are not enforced.
    pub(crate) user: String,
    pub(crate) virtual_host: String,
    pub(crate) namespace: String,
    pub(crate) channel_max: u16,
    pub(crate) frame_bytes_max: usize,
    pub(crate) heartbeat: Option<Duration>,
    pub(crate) takes_cancel: bool,
    pub(crate) takes_blocked: bool,
    /// True for Celery's client, which changes its prefetch count while it consumes.
    pub(crate) changes_running_consumers: bool,
}

/// What the tasks of a connection report about it.
#[derive(Debug, Default)]
pub(crate) struct Alarms {
    fault: OnceLock<Fault>,
    failed: Notify,
    /// Number of tasks whose publishes wait for resources.
    blocks: Mutex<usize>,
    unblocked_at: Mutex<Option<Instant>>,
}

/// The client is told that it is blocked while one of these exists.
#[derive(Debug)]
pub(crate) struct Block(Arc<Client>);

/// Prepares the caller of a login for the calls of a connection.
pub(crate) fn patient(caller: Caller, owner: &QueueOwner) -> Caller {
    caller.awaiting_leader(LEADER_WAIT).with_owner(owner)
}

impl Client {
    pub(crate) fn caller(&self) -> Caller {
        self.callers.borrow().clone()
    }

    /// Resolves when the virtual host stands for another namespace. Other connections would not
    /// find what this one declares and publishes from then on.
    pub(crate) async fn host_moved(&self) -> Fault {
        let (host, namespace) = (&self.terms.virtual_host, &self.terms.namespace);
        let hosts = &self.settings.virtual_hosts;
        hosts.moved(&self.cluster, host, namespace).await;
        let text = format!("vhost '{host}' is no longer the namespace {namespace}; connect again");
        Fault::new(Code::ConnectionForced, text)
    }

    /// Takes memory for a channel or a consumer. The fault is that of RabbitMQ's limits for these.
    pub(crate) fn keep(&self, what: &str, bytes: u64) -> Result<Option<Reservation>, Fault> {
        let kept = self.callers.borrow().keep(what, bytes);
        kept.map_err(|it| Fault::new(Code::NotAllowed, it.message).because(it.code))
    }

    /// Runs a task until it ends, or the node does. Each wrapper of a future doubles its size, so a
    /// large one should come in a box.
    pub(crate) fn spawn(
        &self,
        name: &'static str,
        task: impl Future<Output = ()> + Send + 'static,
    ) {
        let stop = self.cluster.tasks().stop().clone();
        self.cluster.tasks().spawn(Kind::Stream, name, async move {
            tokio::select! {
                biased;
                () = task => {}
                () = stop.ended() => {}
            }
            Ok::<(), Refusal>(())
        });
    }

    /// Has the connection closed. The first fault counts.
    pub(crate) fn fail(&self, fault: Fault) {
        self.alarms.fault.get_or_init(|| fault);
        self.alarms.failed.notify_one();
    }

    /// The fault for which the connection has to close, if a task has reported one.
    pub(crate) fn failure(&self) -> Option<Fault> {
        self.alarms.fault.get().cloned()
    }

    /// Waits for a call of [`Client::fail`]. Cancel-safe; for one task only.
    pub(crate) async fn failed(&self) -> Fault {
        loop {
            match self.failure() {
                Some(fault) => return fault,
                None => self.alarms.failed.notified().await,
            }
        }
    }

    pub(crate) fn block(self: &Arc<Self>, reason: &str) -> Block {
        let mut blocks = self.alarms.blocks.lock();
        if *blocks == 0 && self.terms.takes_blocked {
            self.outbox.reply(0, Reply::Blocked(reason));
        }
        *blocks += 1;
        Block(Arc::clone(self))
    }

    /// True if the client is blocked, or was within this time.
    pub(crate) fn was_blocked_within(&self, time: Duration) -> bool {
        let is_blocked = *self.alarms.blocks.lock() > 0;
        is_blocked || (self.alarms.unblocked_at.lock()).is_some_and(|at| at.elapsed() < time)
    }

    pub(crate) fn queue(&self, name: &str) -> Result<Address, Fault> {
        names::queue(&self.terms.namespace, name).ok_or_else(|| bad_name("queue", name))
    }

    pub(crate) fn exchange(&self, name: &str) -> Result<Address, Fault> {
        if name.is_empty() {
            let text = "operation not permitted on the default exchange";
            return Err(Fault::new(Code::AccessRefused, text));
        }
        let plain = names::exchange(&self.terms.namespace, name);
        let plain = plain.ok_or_else(|| bad_name("exchange", name))?;
        Ok(self.cluster.exchange_topic(plain))
    }

    /// A queue or exchange as RabbitMQ names it in errors.
    pub(crate) fn describe(&self, address: &Address) -> String {
        let kind = if address.is_queue() || self.cluster.knows_stream(address) {
            "queue"
        } else {
            "exchange"
        };
        let (name, host) = (names::of(address), &self.terms.virtual_host);
        format!("{kind} '{name}' in vhost '{host}'")
    }

    pub(crate) fn locked(&self, queue: &Address) -> Fault {
        let text = format!(
            "cannot obtain exclusive access to locked {}. It could be originally declared on \
             another connection or the exclusive property value does not match that of the \
             original declaration.",
            self.describe(queue)
        );
        Fault::new(Code::ResourceLocked, text)
    }

    /// Translates the refusal of a call about a queue or exchange. It may name another one.
    pub(crate) fn refused(&self, about: &Address, refusal: &Refusal) -> Fault {
        let detail = |key: &str| refusal.metadata.get(key).map(String::as_str);
        let named: Option<Address> = detail("address").and_then(|text| text.parse().ok());
        let address = named.as_ref().unwrap_or(about);
        let (object, why) = (self.describe(address), &refusal.message);
        let (code, text) = match refusal.code {
            _ if is_missing(refusal) => (Code::NotFound, format!("no {object}")),
            ErrorCode::NoSuchQueue | ErrorCode::NoSuchTopic | ErrorCode::Forbidden => {
                let user = &self.terms.user;
                let text = format!("access to {object} refused for user '{user}': {why}");
                (Code::AccessRefused, text)
            }
            ErrorCode::InUse => match detail("reason") {
                Some("owner") => return self.locked(address),
                Some("consumer") => (Code::AccessRefused, format!("{object} in exclusive use")),
                _ => (Code::PreconditionFailed, format!("{object} in use")),
            },
            ErrorCode::NotEmpty => (Code::PreconditionFailed, format!("{object} not empty")),
            _ => return general_fault(refusal).because(refusal.code),
        };
        Fault::new(code, text).because(refusal.code)
    }
}

impl Drop for Block {
    fn drop(&mut self) {
        let mut blocks = self.0.alarms.blocks.lock();
        *blocks -= 1;
        *self.0.alarms.unblocked_at.lock() = Some(Instant::now());
        if *blocks == 0 && self.0.terms.takes_blocked {
            self.0.outbox.reply(0, Reply::Unblocked);
        }
    }
}

/// True if the queue or exchange does not exist. A caller without any right to it gets the same
/// code whether it exists or not, and its messages must not be confirmed as unroutable.
pub(crate) fn is_missing(refusal: &Refusal) -> bool {
    matches!(
        refusal.code,
        ErrorCode::NoSuchQueue | ErrorCode::NoSuchTopic
    ) && !refusal.metadata.contains_key("principal")
}

/// Closes the connection of a publisher whose target another cluster serves, so that it tries its
/// next address.
pub(crate) fn served_elsewhere(refusal: &Refusal) -> Option<Fault> {
    let detail = |key: &str| refusal.metadata.get(key).map(String::as_str);
    // The refusal of a copy that is set aside has no address.
    let is_elsewhere = refusal.code == ErrorCode::NotAllowed
        && matches!(detail("reason"), Some("mirror" | "demoted"))
        && detail("address").is_some();
    let fault = || Fault::new(Code::ConnectionForced, refusal.message.clone());
    is_elsewhere.then(|| fault().because(refusal.code))
}

/// Translates a refusal for which RabbitMQ has no text. Temporary ones close the connection,
/// because that is what clients recover from by themselves.
pub(crate) fn general_fault(refusal: &Refusal) -> Fault {
    let code = match refusal.code {
        ErrorCode::Draining => return Fault::shutdown(),
        ErrorCode::Orphaned => Code::NotFound,
        ErrorCode::NotAllowed | ErrorCode::Forbidden => Code::AccessRefused,
        ErrorCode::DiskFull | ErrorCode::Overloaded => Code::ResourceError,
        ErrorCode::Internal => Code::InternalError,
        ErrorCode::Unauthenticated
        | ErrorCode::CredentialExpired
        | ErrorCode::AuthorizationUnavailable
        | ErrorCode::NotLeader
        | ErrorCode::ShardUnavailable
        | ErrorCode::RetryTooLate
        | ErrorCode::SessionExpired => Code::ConnectionForced,
        _ => Code::PreconditionFailed,
    };
    Fault::new(code, refusal.message.clone()).because(refusal.code)
}

fn bad_name(kind: &str, name: &str) -> Fault {
    Fault::precondition(format!("{kind} name {name:?} has control characters"))
}

/// A name that other clients cannot guess.
pub(crate) fn random_name(prefix: &str) -> Result<String, Fault> {
    use base64::Engine as _;
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes).map_err(|error| {
        let text = format!("the system gives no random numbers: {error}");
        Fault::new(Code::InternalError, text)
    })?;
    let text = base64::engine::general_purpose::URL_SAFE_NO_PAD.encode(bytes);
    Ok(format!("{prefix}{text}"))
}
