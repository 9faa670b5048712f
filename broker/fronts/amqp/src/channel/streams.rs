//! Declares and deletes streams: stored topics that clients of AMQP 0-9-1 name like queues.

use millrace_cluster::{Deletion, QueueCounts, is_stream};
use millrace_proto::v1;
use millrace_proto::v1::topology_object::Spec;
use millrace_types::rabbitmq::{RABBITMQ_LEVEL, STREAM_SUFFIX};
use millrace_types::{Address, ErrorCode, Refusal};
use prost::Message as _;

use super::queues::{not_removed, reserved};
use crate::arguments::{QUEUE_TYPE, kept_arguments, stream};
use crate::client::{Client, general_fault};
use crate::fault::{Code, Fault};
use crate::names::{self, RESERVED_PREFIX};
use crate::wire::{DeclareQueue, DeleteQueue, Table};

impl Client {
    /// The topic of the stream with this name, if there is one.
    pub(super) async fn find_stream(&self, name: &str) -> Result<Option<Address>, Fault> {
        let queue = names::queue(&self.terms.namespace, name);
        let Some(queue) = queue.filter(|_| !name.starts_with(RESERVED_PREFIX)) else {
            return Ok(None);
        };
        let found = self.cluster.find_stream(&self.caller(), &queue).await;
        found.map_err(|refusal| general_fault(&refusal))
    }

    /// As `find_stream`, but a consumer that names an offset reads any stored topic.
    pub(super) async fn stream_to_read(
        &self,
        name: &str,
        arguments: &Table,
    ) -> Result<Option<Address>, Fault> {
        let (found, queue) = (self.find_stream(name).await?, self.queue(name)?);
        let is_meant = arguments.get(stream::OFFSET).is_some() && !self.cluster.knows_queue(&queue);
        Ok(found.or_else(|| is_meant.then(|| self.cluster.stream_topic(&queue))))
    }

    /// Refuses a method that only other queues have.
    pub(super) async fn refuse_stream(&self, name: &str, method: &str) -> Result<(), Fault> {
        let Some(topic) = self.find_stream(name).await? else {
            return Ok(());
        };
        self.topic_spec(&topic).await?;
        let text = format!(
            "{method} not supported by stream queues {}",
            self.describe(&topic)
        );
        Err(Fault::new(Code::NotImplemented, text))
    }

    /// Returns `None` if the declaration is about another type of queue.
    pub(super) async fn declare_stream(
        &self,
        declare: &DeclareQueue,
    ) -> Result<Option<QueueCounts>, Fault> {
        let topic = match stream::queue_type(&declare.arguments) {
            _ if declare.passive => self.find_stream(&declare.name).await?,
            "stream" => Some(self.create_stream(declare).await?),
            _ if self.is_stream_by_default(declare) => Some(self.create_stream(declare).await?),
            other => {
                // A queue would hide the stream.
                if let Some(topic) = self.find_stream(&declare.name).await? {
                    self.topic_spec(&topic).await?;
                    return Err(stream::other_type(
                        &self.describe(&topic),
                        [other, "stream"],
                    ));
                }
                None
            }
        };
        let Some(topic) = topic else {
            return Ok(None);
        };
        let (ready, consumers) = (self.stream_length(&topic).await?, 0);
        Ok(Some(QueueCounts { ready, consumers }))
    }

    /// True if a declaration names no type, and its virtual host makes such queues streams.
    fn is_stream_by_default(&self, declare: &DeclareQueue) -> bool {
        let is_lasting = declare.durable && !declare.exclusive && !declare.auto_delete;
        is_lasting
            && !declare.name.is_empty()
            && declare.arguments.get(QUEUE_TYPE).is_none()
            && names::queue(&self.terms.namespace, &declare.name).is_some_and(|it| {
                self.cluster.default_queue_type(&it) == Some(v1::AmqpType::Stream)
                    && !self.cluster.knows_queue(&it)
            })
    }

    /// Returns the number of messages that the stream had.
    pub(super) async fn delete_stream(
        &self,
        topic: &Address,
        delete: &DeleteQueue,
    ) -> Result<u64, Fault> {
        let length = self.stream_length(topic).await?;
        let deletion = match delete.if_empty {
            true => Deletion::IfEmpty,
            false => Deletion::WithMessages,
        };
        let (caller, addresses) = (self.caller(), [topic.to_string()]);
        let deleted = self.cluster.delete(&caller, &addresses, deletion).await;
        deleted.map_err(|refusal| not_removed(self, "", topic, &refusal))?;
        Ok(length)
    }

    /// Creates the topic, or compares the one that exists and makes it a stream.
    async fn create_stream(&self, declare: &DeclareQueue) -> Result<Address, Fault> {
        let (cluster, caller, name) = (&self.cluster, self.caller(), &declare.name);
        if name.is_empty() {
            let text = "Cannot declare a server-named queue for type rabbit_stream_queue";
            return Err(Fault::precondition(text));
        }
        if name.starts_with(RESERVED_PREFIX) {
            return Err(reserved("queue", name));
        }
        let queue = self.queue(name)?;
        let object = self.describe(&queue);
        if name.ends_with(STREAM_SUFFIX) {
            let text = format!("{object} is not created: the ending {STREAM_SUFFIX} is reserved");
            return Err(Fault::precondition(text));
        }
        let mut asked = stream::topic(declare, &object)?;
        if cluster.has_level(RABBITMQ_LEVEL).await {
            stream::add_habits(&mut asked, &declare.arguments);
        }
        if self.find_stream(name).await?.is_none() && cluster.knows_queue(&queue) {
            let kept = kept_arguments(&self.find_queue(name).await?).unwrap_or_default();
            return Err(stream::other_type(
                &object,
                ["stream", stream::queue_type(&kept)],
            ));
        }
        let topic = cluster.stream_topic(&queue);
        let wanted = v1::TopologyObject {
            address: topic.to_string(),
            spec: Some(Spec::Topic(asked.clone())),
            ..v1::TopologyObject::default()
        };
        match cluster.declare(&caller, vec![wanted]).await {
            Err(it) if it.code != ErrorCode::DeclaredDifferently => {
                return Err(self.refused(&topic, &it));
            }
            _ => {}
        }
        let current = self.topic_spec(&topic).await?;
        stream::compare(&asked, &current, &object)?;
        if !is_stream(&current) {
            let changed = cluster.change_topic(&caller, &topic, &add_label).await;
            changed.map_err(|it| match it.code {
                ErrorCode::NotAllowed => Fault::precondition(format!(
                    "{object} is a topic without amqpStream: {}",
                    it.message
                )),
                _ => self.refused(&topic, &it),
            })?;
        }
        Ok(topic)
    }

    async fn stream_length(&self, topic: &Address) -> Result<u64, Fault> {
        let length = self.cluster.topic_length(&self.caller(), topic).await;
        length.map_err(|refusal| self.refused(topic, &refusal))
    }

    /// Fails for a client without any right to the topic.
    async fn topic_spec(&self, topic: &Address) -> Result<v1::TopicSpec, Fault> {
        let layout = self.cluster.layout(&self.caller(), topic).await;
        let layout = layout.map_err(|refusal| self.refused(topic, &refusal))?;
        match v1::TopologyObject::decode(layout.declared).map(|it| it.spec) {
            Ok(Some(Spec::Topic(spec))) => Ok(spec),
            _ => Err(Fault::new(
                Code::InternalError,
                format!("{topic} cannot be read"),
            )),
        }
    }
}

fn add_label(spec: &mut v1::TopicSpec) -> Result<(), Refusal> {
    let label = stream::label();
    match spec.labels.binary_search_by(|it| it.name.cmp(&label.name)) {
        Ok(at) => spec.labels[at] = label,
        Err(at) => spec.labels.insert(at, label),
    }
    Ok(())
}
