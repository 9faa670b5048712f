//! Tickets that let a form act only once, although a browser may send it again, and to another
//! node. A ticket is no credential. The node that has made it remembers that it is spent.

use millrace_access::Moment;
use millrace_types::{ErrorCode, Refusal};
use prost::Message;

use super::{node_in, random_text};
use crate::auth::AuthLayer;
use crate::base::argument::invalid;
use crate::base::caller::Caller;
use crate::forward::operation::Operation;

/// Time in which a form can be sent.
const TICKET_SECONDS: u64 = 12 * 3_600;
/// Upper bound for a ticket, which has about 95 characters.
const TICKET_BYTES_MAX: usize = 128;

#[derive(Clone, PartialEq, Message)]
pub(crate) struct TicketUse {
    /// `NODE.RUN.RANDOM.UNTIL`.
    #[prost(string, tag = "1")]
    ticket: String,
    #[prost(string, tag = "2")]
    user: String,
}

impl AuthLayer {
    /// Makes a ticket, and stores nothing.
    ///
    /// # Errors
    /// `INTERNAL` if the system gives no random numbers.
    pub fn form_ticket(&self) -> Result<String, Refusal> {
        let (drawn, random) = (random_text()?, random_text()?);
        let run = self.browsers().run.get_or_init(|| drawn);
        let (node, until) = (self.broker().node_id(), Moment::now().wall + TICKET_SECONDS);
        Ok(format!("{node}.{run}.{random}.{until}"))
    }

    /// Succeeds once for each ticket.
    ///
    /// # Errors
    /// `IN_USE` if the ticket is spent, or too old to know; `INVALID_ARGUMENT` if it is malformed;
    /// `SHARD_UNAVAILABLE` if its node does not answer.
    #[crate::boxed]
    pub async fn spend_form_ticket(&self, caller: &Caller, ticket: &str) -> Result<(), Refusal> {
        let Some(node) = node_in(ticket).filter(|_| ticket.len() <= TICKET_BYTES_MAX) else {
            return Err(invalid("ticket", "is not that of a form"));
        };
        let request = TicketUse {
            ticket: ticket.to_owned(),
            user: caller.principal().map_or("", |it| it.user()).to_owned(),
        };
        let spent = self.ask_node::<SpendFormTicket>(node, request).await?;
        spent.ok_or_else(outdated)
    }
}

/// Marks a ticket of this node as spent.
pub(crate) struct SpendFormTicket;

impl Operation for SpendFormTicket {
    const NAME: &'static str = "SpendFormTicket";
    const IS_READ_ONLY: bool = false;
    type Layer = AuthLayer;
    type Request = TicketUse;
    type Reply = ();

    async fn run(cluster: &AuthLayer, _: &Caller, request: TicketUse) -> Result<(), Refusal> {
        let (browsers, now) = (cluster.browsers(), Moment::now().wall);
        let parts: Vec<&str> = request.ticket.split('.').collect();
        let until = match parts[..] {
            [_, run, _, until] if browsers.run.get().is_some_and(|own| own == run) => until,
            _ => return Err(outdated()),
        };
        let until = until.parse::<u64>().ok().filter(|until| *until > now);
        let until = until.ok_or_else(outdated)?;
        let mut spent = browsers.spent_tickets.lock(now);
        if spent.get(&request.ticket).is_some() {
            let text = "this form was sent before, and nothing was done a second time";
            return Err(Refusal::new(ErrorCode::InUse, text));
        }
        spent.insert(request.ticket, &request.user, until, ());
        Ok(())
    }
}

fn outdated() -> Refusal {
    let text = "this form is older than 12 hours, or its broker has restarted; open it again";
    Refusal::new(ErrorCode::InUse, text)
}
