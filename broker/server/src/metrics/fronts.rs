//! Metrics of the connections, requests and refusals of clients, by protocol, and of their memory.

use std::collections::BTreeMap;
use std::fmt;

use millrace_front::{ProtocolCounts, Services, Share, WAIT_BOUNDS_MS, Waits};
use millrace_types::ErrorCode;
use prometheus_client::encoding::{DescriptorEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType;

use super::tables::{Kind, count};
use super::{counters, describe, durations, value};

/// The figures of the fronts at the time of a scrape.
#[derive(Debug, Default)]
pub(super) struct FrontCounts {
    protocols: Vec<ProtocolCounts>,
    shares: Vec<ShareUse>,
}

#[derive(Debug)]
struct ShareUse {
    name: &'static str,
    taken: u64,
    limit: u64,
}

type ByReason = [(&'static str, u64)];

impl FrontCounts {
    pub(super) fn of(services: &Services) -> Self {
        let shares = Share::ALL.map(|(share, name)| ShareUse {
            name,
            taken: services.budget.taken(share),
            limit: services.budget.limit(share),
        });
        Self {
            protocols: services.counters.counts(),
            shares: shares.into(),
        }
    }

    pub(super) fn encode(&self, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let mut sums = BTreeMap::from(ErrorCode::ALL.map(|code| (code.reason(), 0)));
        for (reason, refused) in self.protocols.iter().flat_map(|it| &it.refusals) {
            *sums.entry(reason).or_default() += refused;
        }
        let help = "Messages and calls that clients were refused, by reason";
        counters(encoder, ("refusals", help), "reason", &Vec::from_iter(sums))?;
        let help = "Messages and calls that clients were refused, by protocol and reason";
        self.by_reason(encoder, ("protocol_refusals", help), |it| &it.refusals)?;
        self.messages(encoder)?;
        self.waits(encoder)?;
        let help = "Calls and requests of clients; a stream counts once";
        self.by_protocol(encoder, ("requests", help), Kind::Counter, |it| it.requests)?;
        let help = "Open connections of clients";
        self.by_protocol(encoder, ("connections", help), Kind::Gauge, |it| it.open)?;
        let named = (
            "connections_accepted",
            "Connections that clients have opened",
        );
        self.by_protocol(encoder, named, Kind::Counter, |it| it.accepted)?;
        let help = "Connections that a listener has closed, by protocol and reason";
        self.by_reason(encoder, ("connections_dropped", help), |it| &it.dropped)?;
        let help = "Memory that the traffic of clients takes, by share";
        self.by_share(encoder, ("traffic_memory_bytes", help), |it| it.taken)?;
        let help = "Size of each share of the memory for the traffic of clients";
        self.by_share(encoder, ("traffic_memory_limit_bytes", help), |it| it.limit)
    }

    fn messages(&self, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let help = "Acknowledged messages of the clients that are connected to this node";
        let named = ("protocol_published_messages", help);
        self.by_protocol(encoder, named, Kind::Counter, |it| it.messages.published)?;
        let help = "Messages of queues and topics for the clients that are connected to this node";
        let named = ("protocol_delivered_messages", help);
        self.by_protocol(encoder, named, Kind::Counter, |it| it.messages.delivered)?;
        let help = "Time from reading a publish to its acknowledgement; a batch counts once";
        let histogram = MetricType::Histogram;
        let mut metric = encoder.encode_descriptor("publish_seconds", help, None, histogram)?;
        for counts in &self.protocols {
            let labels = vec![("protocol", counts.protocol.to_owned())];
            durations(metric.encode_family(&labels)?, &counts.messages.publishes)?;
        }
        Ok(())
    }

    fn waits(&self, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let mut all = Waits::default();
        for counts in &self.protocols {
            all.merge(&counts.messages.waits);
        }
        let help = "Time from storing a message in a queue to its first delivery, with its delay";
        let histogram = MetricType::Histogram;
        let mut metric = encoder.encode_descriptor("queue_wait_seconds", help, None, histogram)?;
        let seconds = |millis| number(millis) / 1e3;
        for (namespace, waits) in all.0 {
            let bounds = WAIT_BOUNDS_MS.map(seconds).into_iter();
            let buckets: Vec<_> = bounds.chain([f64::INFINITY]).zip(waits.buckets).collect();
            let labels = vec![("namespace", namespace)];
            let (sum, messages) = (seconds(waits.total_ms), waits.buckets.iter().sum());
            let mut series = metric.encode_family(&labels)?;
            series.encode_histogram::<NoLabelSet>(sum, messages, &buckets, None)?;
        }
        Ok(())
    }

    fn by_protocol(
        &self,
        encoder: &mut DescriptorEncoder<'_>,
        (name, help): (&str, &str),
        kind: Kind,
        read: fn(&ProtocolCounts) -> u64,
    ) -> fmt::Result {
        let mut metric = describe(encoder, name, help, kind)?;
        for counts in &self.protocols {
            let labels = vec![("protocol", counts.protocol.to_owned())];
            value(&mut metric, &labels, kind, number(read(counts)))?;
        }
        Ok(())
    }

    fn by_reason(
        &self,
        encoder: &mut DescriptorEncoder<'_>,
        (name, help): (&str, &str),
        read: fn(&ProtocolCounts) -> &ByReason,
    ) -> fmt::Result {
        let mut metric = describe(encoder, name, help, Kind::Counter)?;
        for counts in &self.protocols {
            for (reason, counted) in read(counts) {
                let labels = [("protocol", counts.protocol), ("reason", reason)];
                let labels = labels.map(|(name, text)| (name, text.to_owned())).into();
                value(&mut metric, &labels, Kind::Counter, number(*counted))?;
            }
        }
        Ok(())
    }

    fn by_share(
        &self,
        encoder: &mut DescriptorEncoder<'_>,
        (name, help): (&str, &str),
        read: fn(&ShareUse) -> u64,
    ) -> fmt::Result {
        let mut metric = describe(encoder, name, help, Kind::Gauge)?;
        for share in &self.shares {
            let labels = vec![("share", share.name.to_owned())];
            value(&mut metric, &labels, Kind::Gauge, number(read(share)))?;
        }
        Ok(())
    }
}

fn number(counted: u64) -> f64 {
    count(counted).unwrap_or(0.0)
}
