//! Deletes the queues of this node's connections when these end. All that have ended while one
//! deletion was under way share the next, so thousands of lost clients cost a few revisions.

use std::convert::Infallible;
use std::sync::{Mutex, MutexGuard, PoisonError};

use millrace_engine::spec::ConnectionId;
use millrace_types::Address;
use tokio::sync::oneshot;

use super::{delete, owner_of, with_log};
use crate::cluster::Cluster;
use crate::tasks::Kind;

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
    /// Takes all that wait. If there are none, the task has to end.
    fn take(&self) -> Option<Vec<EndedConnection>> {
        let mut waiting = self.waiting();
        let taken = waiting.take().filter(|all| !all.is_empty())?;
        *waiting = Some(Vec::new());
        Some(taken)
    }

    fn waiting(&self) -> MutexGuard<'_, Option<Vec<EndedConnection>>> {
        // No code panics while it holds this lock.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Cluster {
    /// Begins to delete the queues of a connection. The channel closes when that has ended.
    pub(super) fn delete_ended(
        &self,
        id: ConnectionId,
        queues: Vec<Address>,
    ) -> oneshot::Receiver<Infallible> {
        let (_done, ended) = oneshot::channel();
        let mut waiting = self.owners().ended.waiting();
        let is_running = waiting.is_some();
        let connection = EndedConnection { id, queues, _done };
        waiting.get_or_insert_default().push(connection);
        drop(waiting);
        if !is_running {
            let cluster = self.clone();
            self.tasks()
                .spawn(Kind::Stream, "owned queues", async move {
                    tokio::select! {
                        biased;
                        () = cluster.tasks().stop().ended() => {}
                        () = cluster.delete_waiting() => return Ok::<(), Infallible>(()),
                    }
                    *cluster.owners().ended.waiting() = None;
                    Ok(())
                });
        }
        ended
    }

    async fn delete_waiting(&self) {
        while let Some(connections) = self.owners().ended.take() {
            // The log ids of one deletion have to be from one view.
            let (view, mut queues) = (self.broker().catalogue().borrow().clone(), Vec::new());
            for connection in &connections {
                for queue in &connection.queues {
                    if owner_of(&view, queue) == Some(connection.id) {
                        queues.extend(with_log(&view, queue));
                    }
                }
            }
            delete(self, &queues).await;
        }
    }
}
