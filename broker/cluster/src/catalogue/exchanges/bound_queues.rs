//! The bindings of an exchange by queue, for protocols in which a queue subscribes only once. All
//! reads use the current catalogue.

use std::collections::BTreeMap;
use std::sync::Arc;

use millrace_engine::catalogue::ExchangeCommand;
use millrace_engine::exchange::ExchangeBinding;
use millrace_node::CatalogueView;
use millrace_proto::v1;
use millrace_types::{Address, ErrorCode, Refusal};

use crate::auth::authorize::READING;
use crate::base::caller::Caller;
use crate::base::topology::exchanges::{encoded_exchange_binding, exchange_binding};
use crate::catalogue::CatalogueLayer;

/// How often a change is tried while other clients change the same binding.
const ATTEMPTS_MAX: usize = 16;

/// Makes the wanted binding from the present one. `None` stands for no binding.
type BindingChange<'a> =
    dyn Fn(Option<&v1::Binding>) -> Result<Option<v1::Binding>, Refusal> + Send + Sync + 'a;

impl CatalogueLayer {
    /// The queues of an exchange whose names follow `after`, in order and each with one of its
    /// bindings. Queues that are hidden from the caller are left out.
    ///
    /// # Errors
    /// If the caller may not read the exchange, or the catalogue cannot be read now.
    #[crate::boxed]
    pub async fn bound_queues(
        &self,
        caller: &Caller,
        exchange: &Address,
        after: &str,
        queues_max: usize,
    ) -> Result<Vec<(Address, v1::Binding)>, Refusal> {
        let caller = self.admit_by(caller, &READING, exchange).await?;
        let current = || self.broker().current_catalogue();
        let view = self.awaiting_catalogue(&caller, current).await?;
        let mut all = BTreeMap::new();
        for binding in view.topology()?.exchange_bindings().of(exchange) {
            let queue = &binding.destination;
            if queue.is_queue() && queue.name() > after {
                all.entry(queue).or_insert(binding);
            }
        }
        let mut shown = Vec::new();
        for (queue, binding) in all {
            if shown.len() < queues_max && self.may_know(&caller, queue).await? {
                shown.push((queue.clone(), encoded(binding)));
            }
        }
        Ok(shown)
    }

    /// Replaces all bindings between an exchange and a queue in one step, and returns the result.
    /// `change` gets the first of them, and is called again after a conflict. If it changes
    /// nothing, any right to the queue is enough.
    ///
    /// # Errors
    /// The refusal of `change`; `OVERLOADED` after too many conflicts; as `unbind_exchange`.
    #[crate::boxed]
    pub async fn rebind(
        &self,
        caller: &Caller,
        exchange: &Address,
        queue: &Address,
        change: &BindingChange<'_>,
    ) -> Result<Option<v1::Binding>, Refusal> {
        self.admit_lookup(caller, queue).await?;
        for _ in 0..ATTEMPTS_MAX {
            let current = || self.broker().current_catalogue();
            let view = self.awaiting_catalogue(caller, current).await?;
            let removed = between(&view, exchange, queue)?;
            let present = removed.first().map(|it| encoded(it));
            let wanted = change(present.as_ref())?;
            if wanted == present {
                // The call that made the change may still wait for other nodes.
                let known = || self.broker().routed_everywhere(view.revision());
                self.awaiting_catalogue(caller, known).await?;
                return Ok(wanted);
            }
            let mut made = Vec::new();
            if let Some(mut binding) = wanted.clone() {
                binding.topic = exchange.to_string();
                let (queue, binding) = (queue.to_string(), Some(binding));
                let binding =
                    exchange_binding("subscription", v1::QueueBinding { queue, binding })?;
                binding.check()?;
                made.push(Arc::new(binding));
            }
            self.admit_bindings(caller, &made, &removed).await?;
            for binding in &removed {
                if !view
                    .topology()?
                    .client_routes_to(queue)
                    .any(|it| it == binding)
                {
                    return Err(millrace_engine::catalogue::of_resource(queue));
                }
            }
            let command = ExchangeCommand::Replace { made, removed };
            let replace = || self.broker().change_exchanges(command.clone());
            match self.awaiting_catalogue(caller, replace).await {
                Err(refusal) if refusal.code == ErrorCode::RevisionConflict => {}
                result => return result.map(|()| wanted),
            }
        }
        let text = format!("a change of the binding of {queue} to {exchange} was not confirmed");
        Err(Refusal::new(ErrorCode::Overloaded, text).unknown())
    }
}

fn between(
    view: &CatalogueView,
    exchange: &Address,
    queue: &Address,
) -> Result<Vec<Arc<ExchangeBinding>>, Refusal> {
    let all = view.topology()?.exchange_bindings().of(exchange);
    Ok(all.filter(|it| it.destination == *queue).cloned().collect())
}

fn encoded(binding: &ExchangeBinding) -> v1::Binding {
    encoded_exchange_binding(binding)
        .binding
        .unwrap_or_default()
}
