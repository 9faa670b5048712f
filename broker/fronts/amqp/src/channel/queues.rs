//! The methods that declare, purge and delete queues. Those of `Client` also serve AMQP 1.0.
//!
//! The others take the channel mutably even where they change nothing, because its futures cannot
//! be shared between threads.

use std::time::Duration;

use millrace_cluster::argument::destination;
use millrace_cluster::{Deletion, QueueCounts, QueueDeclaration};
use millrace_proto::v1::{AmqpType, queue_rules::Overflow};
use millrace_types::rabbitmq::RABBITMQ_LEVEL;
use millrace_types::{Address, ErrorCode, Refusal};
use tokio::time::sleep;

use super::Channel;
use crate::arguments::{QUEUE_TYPE, QueueSettings, not_served};
use crate::client::{Client, general_fault, is_missing, random_name};
use crate::fault::{Code, Fault};
use crate::names::{self, DEAD_SUFFIX, DIRECT_REPLY, RESERVED_PREFIX};
use crate::wire::{DeclareQueue, DeleteQueue, Reply};

/// A declaration is repeated this often if the queue is locked, or vanishes at that moment.
const REPEATS_MAX: u32 = 5;
const REPEAT_AFTER: Duration = Duration::from_millis(100);

impl Channel {
    pub(super) async fn declare_queue(&mut self, mut declare: DeclareQueue) -> Result<(), Fault> {
        declare.name = declare.name.replace(['\r', '\n'], "");
        if declare.passive && declare.name.is_empty() {
            declare.name = self.queue_name("")?;
        }
        let (name, counts) = match self.client.declare_stream(&declare).await? {
            Some(counts) => (declare.name.clone(), counts),
            None => self.client.declare_queue(&declare).await?,
        };
        let reply = Reply::DeclareQueueOk {
            name: &name,
            messages: counts.ready,
            consumers: counts.consumers.into(),
        };
        self.reply_unless(declare.no_wait, reply);
        self.last_queue = Some(name);
        Ok(())
    }

    pub(super) async fn purge(&mut self, name: &str) -> Result<u64, Fault> {
        let name = self.queue_name(name)?;
        self.client.refuse_stream(&name, "queue.purge").await?;
        self.client.purge(&name).await
    }

    pub(super) async fn delete_queue(&mut self, mut delete: DeleteQueue) -> Result<(), Fault> {
        delete.name = self.queue_name(&delete.name)?;
        let removed = match self.client.find_stream(&delete.name).await? {
            Some(topic) => self.client.delete_stream(&topic, &delete).await?,
            None => self.client.delete_queue(&delete).await?,
        };
        self.reply_unless(delete.no_wait, Reply::DeleteQueueOk(removed));
        Ok(())
    }

    pub(super) async fn find_queue(&mut self, name: &str) -> Result<QueueDeclaration, Fault> {
        let name = self.queue_name(name)?;
        self.client.find_queue(&name).await
    }

    /// An empty name stands for the queue that the channel has declared last.
    pub(super) fn queue_name(&self, name: &str) -> Result<String, Fault> {
        match (name, &self.last_queue) {
            ("", None) => Err(Fault::new(Code::NotFound, "no previously declared queue")),
            ("", Some(last)) => Ok(last.clone()),
            (name, _) => Ok(name.replace(['\r', '\n'], "")),
        }
    }
}

impl Client {
    /// Returns the queue's name, which the broker chooses if the client gives none.
    pub(crate) async fn declare_queue(
        &self,
        declare: &DeclareQueue,
    ) -> Result<(String, QueueCounts), Fault> {
        let mut name = declare.name.replace(['\r', '\n'], "");
        let is_inbox = names::reply_inbox(&name).is_some_and(|it| {
            destination(&it).is_ok() || millrace_cluster::ReplySubject::parse(&it).is_some()
        });
        let counts = if name == DIRECT_REPLY || is_inbox {
            let (ready, consumers) = (0, 1);
            QueueCounts { ready, consumers }
        } else if declare.passive {
            let queue = self.find_queue(&name).await?.address;
            let caller = self.caller();
            let counts = self.cluster.queue_counts(&caller, &queue).await;
            counts.map_err(|refusal| self.refused(&queue, &refusal))?
        } else {
            if name.starts_with(RESERVED_PREFIX) {
                return Err(reserved("queue", &name));
            }
            if name.is_empty() && declare.exclusive {
                let made = self.cluster.memory_queue_name();
                name = made.map_err(|refusal| general_fault(&refusal))?;
            } else if name.is_empty() {
                name = random_name("amq.gen-")?;
            }
            create(self, &self.queue(&name)?, declare).await?
        };
        Ok((name, counts))
    }

    /// Returns the number of messages that were removed.
    pub(crate) async fn purge(&self, name: &str) -> Result<u64, Fault> {
        let queue = self.find_queue(name).await?.address;
        let caller = self.caller().at_most_once();
        match self.cluster.purge_as_consumer(&caller, &queue).await {
            Ok(purged) => Ok(purged.removed),
            Err(refusal) => Err(self.refused(&queue, &refusal)),
        }
    }

    /// Returns the number of messages that were ready.
    pub(crate) async fn delete_queue(&self, delete: &DeleteQueue) -> Result<u64, Fault> {
        let queue = self.queue(&delete.name)?;
        if queue.name().ends_with(DEAD_SUFFIX) {
            let found = self.find_queue(queue.name()).await;
            if found.is_ok_and(|found| found.address != queue) {
                let object = self.describe(&queue);
                let text = format!("Cannot delete protected {object}: it goes with its queue");
                return Err(Fault::new(Code::ResourceLocked, text).because(ErrorCode::NotAllowed));
            }
        }
        let caller = self.caller();
        let counts = match self.cluster.queue_counts(&caller, &queue).await {
            Ok(counts) => counts,
            Err(refusal) if is_missing(&refusal) => return Ok(0),
            Err(refusal) => return Err(self.refused(&queue, &refusal)),
        };
        if delete.if_unused && counts.consumers > 0 {
            let text = format!("{} in use", self.describe(&queue));
            return Err(Fault::precondition(text).because(ErrorCode::InUse));
        }
        let deletion = match delete.if_empty {
            true => Deletion::IfEmpty,
            false => Deletion::WithMessages,
        };
        let addresses = [queue.to_string()];
        let deleted = self.cluster.delete(&caller, &addresses, deletion).await;
        deleted.map_err(|refusal| not_removed(self, "", &queue, &refusal))?;
        self.locks.release(&queue);
        Ok(counts.ready)
    }

    /// Finds a queue to read, which may be the dead-letter queue of another one.
    pub(crate) async fn find_queue(&self, name: &str) -> Result<QueueDeclaration, Fault> {
        let queue = self.queue(name)?;
        let parent = name.strip_suffix(DEAD_SUFFIX).map(|it| self.queue(it));
        let dead = parent.and_then(|parent| parent.ok()?.dead_letter());
        let addresses: Vec<Address> = std::iter::once(queue.clone()).chain(dead).collect();
        let caller = self.caller();
        let found = self.cluster.declaration(&caller, &addresses, &|_| true);
        let mut refusal = match found.await {
            Ok(found) => return Ok(found),
            Err(refusal) => refusal,
        };
        if is_missing(&refusal) {
            // A client without any right to the name must not learn whether the queue exists.
            let checked = self.cluster.queue_counts(&caller, &queue).await;
            refusal = checked.err().unwrap_or(refusal);
        }
        Err(self.refused(&queue, &refusal))
    }
}

/// The declaration, with what this cluster adds to it.
async fn settings(
    client: &Client,
    queue: &Address,
    declare: &DeclareQueue,
) -> Result<QueueSettings, Fault> {
    let (cluster, described) = (&client.cluster, client.describe(queue));
    let (name, mut arguments) = (String::new(), declare.arguments.clone());
    let is_lasting = declare.durable && !declare.exclusive && !declare.auto_delete;
    if is_lasting
        && arguments.get(QUEUE_TYPE).is_none()
        && cluster.type_for_declaration(queue) == Some(AmqpType::Quorum)
    {
        arguments.set(QUEUE_TYPE, "quorum".into());
    }
    let typed = DeclareQueue {
        name,
        arguments,
        ..*declare
    };
    let mut settings = QueueSettings::parse(&typed, &client.terms.namespace, &described)?;
    let overflow = settings.whole.rules.unwrap_or_default().overflow();
    if cluster.has_level(RABBITMQ_LEVEL).await {
        settings.add_habits(&typed.arguments);
    } else if overflow == Overflow::DeadLetterNewest {
        return Err(not_served("x-overflow=reject-publish-dlx", &described));
    }
    if let Some(dead) = &mut settings.whole.dead_letter
        && let Ok(plain) = dead.topic.parse::<Address>()
        && let topic = cluster.exchange_topic(plain).to_string()
        && topic != dead.topic
    {
        // A queue that is older than the stream of that name has the plain address.
        (dead.topic, settings.asked.dead_letter) = (topic, None);
    }
    Ok(settings)
}

/// Creates a queue, or compares the one that exists.
async fn create(
    client: &Client,
    queue: &Address,
    declare: &DeclareQueue,
) -> Result<QueueCounts, Fault> {
    let described = client.describe(queue);
    let settings = settings(client, queue, declare).await?;
    let compare = |existing: &QueueDeclaration| {
        if existing.spec.owner.is_some() != declare.exclusive {
            return Err(client.locked(queue));
        }
        settings.compare(existing, &described)
    };
    let (cluster, caller, mut repeats) = (&client.cluster, client.caller(), 0);
    loop {
        let request = millrace_cluster::DeclareQueue {
            address: queue.clone(),
            asked: settings.asked.clone(),
            defaults: settings.whole.clone(),
            exclusive: declare.exclusive,
        };
        let counts = match cluster.declare_queue(&caller, request).await {
            Ok(existing) => {
                compare(&existing)?;
                if declare.exclusive && !declare.name.is_empty() {
                    client.locks.note(queue, &client.outbox);
                }
                match cluster.queue_counts(&caller, queue).await {
                    // A queue with a very short `x-expires` is gone again each time.
                    Err(it) if repeats == REPEATS_MAX && is_missing(&it) => {
                        Ok(QueueCounts::default())
                    }
                    counts => counts,
                }
            }
            Err(refusal) => Err(refusal),
        };
        let refusal = match counts {
            Ok(counts) => return Ok(counts),
            Err(refusal) => refusal,
        };
        if refusal.code == ErrorCode::DeclaredDifferently {
            // RabbitMQ's text is better, if the arguments explain the difference.
            let found = cluster.declaration(&caller, std::slice::from_ref(queue), &|_| true);
            found.await.map_or(Ok(()), |existing| compare(&existing))?;
        }
        if repeats == REPEATS_MAX || !(refusal.code == ErrorCode::InUse || is_missing(&refusal)) {
            return Err(client.refused(queue, &refusal));
        }
        repeats += 1;
        client.locks.probe(queue);
        sleep(REPEAT_AFTER).await;
    }
}

pub(super) fn reserved(kind: &str, name: &str) -> Fault {
    let text = format!("{kind} name '{name}' contains reserved prefix 'amq.*'");
    Fault::new(Code::AccessRefused, text)
}

/// Translates the refusal to remove something. What YAML declares is protected from clients.
/// `part` is empty, or names the part of the object that was to be removed.
pub(super) fn not_removed(
    client: &Client,
    part: &str,
    address: &Address,
    refusal: &Refusal,
) -> Fault {
    let fault = client.refused(address, refusal);
    // A refusal with a namespace says that its clients may not change anything.
    if refusal.code != ErrorCode::NotAllowed || refusal.metadata.contains_key("namespace") {
        return fault;
    }
    let (object, why) = (client.describe(address), &refusal.message);
    let text = format!("Cannot delete protected {part}{object}: {why}");
    Fault::new(Code::ResourceLocked, text).because(refusal.code)
}
