//! The fronts of this binary, and how they get their listeners.

use std::collections::BTreeMap;
use std::sync::Arc;

use millrace_cluster::{Cluster, Kind};
use millrace_front::{
    Acceptor, Budget, Counters, Front, Listener, ListenerSettings, Mount, OpenPort, Services,
};
use millrace_node::Broker;
use tokio::net::TcpListener;

use crate::config::Config;
use crate::lifecycle::memory_limit;
use crate::metrics::Metrics;
use crate::start_error::StartError;
use crate::tls::Tls;

/// The front of each protocol in `millrace_crds::listeners::LISTENERS`, as far as the cargo
/// feature with the name of the protocol is on.
pub(crate) const FRONTS: &[Mount] = &[
    #[cfg(feature = "sqs")]
    millrace_sqs::MOUNT,
    #[cfg(feature = "kafka")]
    millrace_kafka::MOUNT,
    #[cfg(feature = "amqp")]
    millrace_amqp::MOUNT,
    #[cfg(feature = "mqtt")]
    millrace_mqtt::MOUNT,
    #[cfg(feature = "rabbithttp")]
    millrace_rabbithttp::MOUNT,
    #[cfg(feature = "ui")]
    Mount {
        protocol: "ui",
        front: |services| millrace_ui::front(services, ORIGIN_EDITORS),
    },
];

/// The fronts that keep a message's header in its `origin`, where a repair has to change it too.
#[cfg(feature = "ui")]
const ORIGIN_EDITORS: &[millrace_cluster::OriginEditor] = &[
    #[cfg(feature = "sqs")]
    millrace_sqs::edited_origin,
    #[cfg(feature = "amqp")]
    millrace_amqp::edited_origin,
    #[cfg(feature = "mqtt")]
    millrace_mqtt::edited_origin,
];

/// A port for clients that is bound, and not served yet.
#[derive(Debug)]
pub(crate) struct BoundPort {
    pub(crate) socket: TcpListener,
    pub(crate) settings: ListenerSettings,
    pub(crate) tls: Arc<Tls>,
}

impl BoundPort {
    fn described(&self) -> OpenPort {
        OpenPort {
            number: self.socket.local_addr().map_or(0, |it| it.port()),
            settings: self.settings.clone(),
            tls: Arc::clone(&self.tls) as Arc<_>,
        }
    }

    /// Has a front serve the port until the node drains.
    pub(crate) fn serve(self, front: &dyn Front, services: &Services) {
        let (tasks, name) = (services.cluster.tasks(), self.settings.kind.name);
        let acceptor = Acceptor::new(self.socket, tasks.stop()).with_tls(self.tls);
        let listener = Listener::new(acceptor, self.settings, services);
        tasks.spawn(Kind::Vital, name, front.serve(listener));
    }
}

pub(crate) fn services(
    (broker, cluster): (&Broker, &Cluster),
    metrics: &Metrics,
    config: &Config,
    ports: &[BoundPort],
) -> Services {
    let services = Services {
        cluster: cluster.clone(),
        budget: Budget::new(memory_limit(config)),
        counters: Counters::default(),
        ports: ports.iter().map(BoundPort::described).collect(),
    };
    let budget = services.budget.clone();
    broker.share_memory(move || budget.left_by_clients());
    cluster.keep_memory_queues(&services.budget);
    metrics.watch_clients(&services);
    services
}

/// Checks that each listener has a name of its own, and a front.
pub(crate) fn check(config: &Config) -> Result<(), StartError> {
    let mut names = vec![config.clients.settings.kind.name];
    for kind in config.listeners.iter().map(|it| it.settings.kind) {
        let (name, protocol) = (kind.name, kind.protocol);
        if names.contains(&name) {
            return Err(StartError::Internal(format!(
                "two listeners are called {name}"
            )));
        }
        if !config.fronts.iter().any(|it| it.protocol == protocol) {
            return Err(StartError::FrontMissing { name, protocol });
        }
        names.push(name);
    }
    Ok(())
}

/// Serves the ports, with one front for all of a protocol. [`check`] has found these fronts.
pub(crate) fn serve(ports: Vec<BoundPort>, mounts: &[Mount], services: &Services) {
    let mut fronts = BTreeMap::new();
    for port in ports {
        let protocol = port.settings.kind.protocol;
        let mount = mounts.iter().find(|mount| mount.protocol == protocol);
        let mount = mount.expect("the configuration was checked");
        let front = fronts
            .entry(protocol)
            .or_insert_with(|| (mount.front)(services));
        port.serve(&**front, services);
    }
}

#[cfg(test)]
mod tests {
    use millrace_crds::listeners::LISTENERS;

    use super::*;
    use crate::config::ListenerConfig;

    #[test]
    fn each_listener_of_the_table_has_a_front() {
        let mut config = Config::local("data");
        config.listeners = LISTENERS.iter().map(ListenerConfig::local).collect();
        check(&config).unwrap();
        config.fronts.clear();
        let error = check(&config).unwrap_err();
        assert_eq!(error.exit_code(), crate::exit::USAGE);
        for part in ["--sqs-listen", "--features sqs"] {
            assert!(error.to_string().contains(part), "{error}");
        }
    }
}
