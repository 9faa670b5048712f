//! Deletes the queues of this node's connections when these end. All that have ended while one
//! deletion was under way share the next, so thousands of lost clients cost a few revisions.

use std::convert::Infallible;

use millrace_engine::spec::ConnectionId;
use millrace_types::Address;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::{delete, owner_of, with_log};
use crate::base::tasks::Kind;
use crate::catalogue::CatalogueLayer;

/// The connections that wait for the next deletion; `None` while no task deletes.
#[derive(Debug, Default)]
pub(super) struct EndedConnections(Mutex<Option<Vec<EndedConnection>>>);

#[derive(Debug)]
struct EndedConnection {
    id: ConnectionId,
    queues: Vec<Address>,
    /// Dropped after the deletion.
    _done: oneshot::Sender<Infallible>,
}

impl EndedConnections {
    /// Returns true if a task has to be started.
    fn push(&self, connection: EndedConnection) -> bool {
        let mut waiting = self.0.lock();
        let is_idle = waiting.is_none();
        waiting.get_or_insert_default().push(connection);
        is_idle
    }

    /// Takes all that wait. If there are none, the task has to end.
    fn take(&self) -> Option<Vec<EndedConnection>> {
        let mut waiting = self.0.lock();
        let taken = waiting.take().filter(|all| !all.is_empty())?;
        *waiting = Some(Vec::new());
        Some(taken)
    }
}

impl CatalogueLayer {
    /// Begins to delete the queues of a connection. The channel closes when that has ended.
    pub(super) fn delete_ended(
        &self,
        id: ConnectionId,
        queues: Vec<Address>,
    ) -> oneshot::Receiver<Infallible> {
        let (_done, ended) = oneshot::channel();
        let connection = EndedConnection { id, queues, _done };
        let cluster = self.clone();
        if self.have_dead_letter_targets(&connection.queues) {
            // The deletion waits for the dead letters, which must not hold up other connections.
            self.spawn_deletion(async move { cluster.delete_together(&[connection]).await });
        } else if self.owners().ended.push(connection) {
            self.spawn_deletion(async move {
                while let Some(connections) = cluster.owners().ended.take() {
                    cluster.delete_together(&connections).await;
                }
            });
        }
        ended
    }

    fn have_dead_letter_targets(&self, queues: &[Address]) -> bool {
        let view = self.broker().catalogue().borrow().clone();
        queues.iter().any(|it| view.passes_on_dead_letters(it))
    }

    fn spawn_deletion(&self, deletion: impl Future<Output = ()> + Send + 'static) {
        let (tasks, deletion) = (self.tasks(), Box::pin(deletion));
        let stop = tasks.stop().clone();
        tasks.spawn(Kind::Stream, "owned queues", async move {
            tokio::select! {
                biased;
                () = stop.ended() => {}
                () = deletion => {}
            }
            Ok::<(), Infallible>(())
        });
    }

    async fn delete_together(&self, connections: &[EndedConnection]) {
        // The log ids of one deletion have to be from one view.
        let (view, mut queues) = (self.broker().catalogue().borrow().clone(), Vec::new());
        for connection in connections {
            for queue in &connection.queues {
                if owner_of(&view, queue) == Some(connection.id) {
                    queues.extend(with_log(&view, queue));
                }
            }
        }
        drop(view);
        delete(self, &queues).await;
    }
}
