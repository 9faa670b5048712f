//! The broker's end of a link: its answer to `attach`, and its `detach`.

use std::sync::Arc;

use fe2o3_amqp_types::definitions::{Handle, ReceiverSettleMode, Role};
use fe2o3_amqp_types::messaging::{Source, TargetArchetype};
use fe2o3_amqp_types::performatives::{Attach, Detach};
use fe2o3_amqp_types::primitives::Value;
use millrace_front::Reservation;
use millrace_types::MESSAGE_BYTES_MAX;
use tracing::debug;

use super::container::{CAPABILITIES, Container};
use super::frame::{described, error, has, symbols};
use super::session::{Parting, Session};
use crate::client::Client;
use crate::fault::{Code, Fault};

const DELETE_ON_CLOSE: (u64, &str) = (0x2b, "amqp:delete-on-close:list");

#[derive(Debug)]
pub(super) struct LinkEnd {
    pub(super) container: Arc<Container>,
    pub(super) session: Arc<Session>,
    pub(super) handle: u32,
    /// The answer to `attach` until it is sent, and the memory of the decoded frame.
    answer: Option<(Box<Attach>, Option<Reservation>)>,
}

impl LinkEnd {
    pub(super) fn new(
        container: Arc<Container>,
        session: Arc<Session>,
        handle: u32,
        asked: &Attach,
        memory: Option<Reservation>,
    ) -> Self {
        let sends = asked.role == Role::Receiver;
        let mut offered = CAPABILITIES.to_vec();
        offered.retain(|it| has(&asked.desired_capabilities, it));
        let paired = asked.properties.as_ref().and_then(|it| it.get("paired"));
        let answer = Attach {
            name: asked.name.clone(),
            handle: Handle(handle),
            role: if sends { Role::Sender } else { Role::Receiver },
            snd_settle_mode: asked.snd_settle_mode.clone(),
            rcv_settle_mode: match sends {
                true => asked.rcv_settle_mode.clone(),
                false => ReceiverSettleMode::First,
            },
            // The broker's own terminus stays null if the link is refused.
            source: asked.source.clone().filter(|_| !sends),
            target: asked.target.clone().filter(|_| sends),
            unsettled: None,
            incomplete_unsettled: false,
            initial_delivery_count: sends.then_some(0),
            max_message_size: (!sends).then_some(MESSAGE_BYTES_MAX.into()),
            offered_capabilities: (!offered.is_empty()).then(|| symbols(&offered)),
            desired_capabilities: None,
            properties: paired.map(|it| [("paired".into(), it.clone())].into_iter().collect()),
        };
        Self {
            container,
            session,
            handle,
            answer: Some((Box::new(answer), memory)),
        }
    }

    pub(super) fn client(&self) -> &Arc<Client> {
        &self.container.client
    }

    pub(super) fn accept_source(&mut self, source: Source) {
        self.answer(|it| it.source = Some(Box::new(source)));
    }

    pub(super) fn accept_target(&mut self, target: TargetArchetype) {
        self.answer(|it| it.target = Some(Box::new(target)));
    }

    /// Tells the client that the link has ended.
    pub(super) fn finish(&mut self, result: Result<Parting, Fault>) {
        let (client, closed) = (self.client(), result != Ok(Parting::Detached));
        let error = match result {
            Ok(Parting::Detached | Parting::Closed) => None,
            Ok(_) => return,
            Err(fault) if is_fatal(&fault) => return client.fail(fault),
            Err(fault) => {
                debug!(reason = ?fault.text(), "closing an AMQP link");
                fault.count(&client.link);
                Some(error(&fault, client.terms.frame_bytes_max))
            }
        };
        self.answer(|_| {});
        let handle = Handle(self.handle);
        self.session.send(&Detach {
            handle,
            closed,
            error,
        });
    }

    fn answer(&mut self, complete: impl FnOnce(&mut Attach)) {
        if let Some((mut answer, _memory)) = self.answer.take() {
            complete(&mut answer);
            self.session.send(&*answer);
        }
    }
}

/// True if a fault closes the connection, because that is what clients recover from by themselves.
pub(super) fn is_fatal(fault: &Fault) -> bool {
    matches!(fault.code, Code::ConnectionForced | Code::InternalError)
}

pub(super) fn check_attach(asked: &Attach) -> Result<(), Fault> {
    if asked.unsettled.as_ref().is_some_and(|it| !it.is_empty()) {
        return Err(Fault::not_supported(
            "resuming a link with unsettled deliveries",
        ));
    }
    let properties = match (
        &asked.role,
        asked.source.as_deref(),
        asked.target.as_deref(),
    ) {
        (Role::Receiver, Some(it), _) => &it.dynamic_node_properties,
        (Role::Sender, _, Some(TargetArchetype::Target(it))) => &it.dynamic_node_properties,
        _ => return Ok(()),
    };
    // The answer repeats these, so they have to be true of a temporary queue.
    for (name, value) in properties.iter().flatten() {
        let is_true = match name.as_str() {
            "lifetime-policy" => described(value, DELETE_ON_CLOSE).is_some(),
            "supported-dist-modes" => {
                matches!(value, Value::Symbol(_) | Value::String(_) | Value::Array(_))
            }
            _ => false,
        };
        if !is_true {
            let text = format!("a temporary node cannot have this {:?}", name.as_str());
            return Err(Fault::invalid_field(text));
        }
    }
    Ok(())
}
