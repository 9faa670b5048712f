//! The metric of quotas. Every node reports the whole cluster, as it knows it.

use std::fmt;

use millrace_cluster::NamespaceUse;
use prometheus_client::encoding::DescriptorEncoder;

use super::tables::{Kind, count};
use super::{describe, value};

/// Upper bound for the namespaces with series of their own. The fullest come first.
const NAMESPACES_MAX: usize = 500;

/// Writes the part of each quota that is used, labelled `tenant` and `what`.
pub(super) fn figures(encoder: &mut DescriptorEncoder<'_>, uses: &[NamespaceUse]) -> fmt::Result {
    let help =
        "Part of its quota that a namespace uses in the whole cluster: the same at all nodes";
    let mut metric = describe(encoder, "quota_used_ratio", help, Kind::Gauge)?;
    for one in uses.iter().take(NAMESPACES_MAX) {
        for (what, used, limit) in one.levels() {
            let labels = vec![("tenant", one.namespace.clone()), ("what", what.to_owned())];
            let ratio = count(used).unwrap_or(0.0) / count(limit.max(1)).unwrap_or(1.0);
            value(&mut metric, &labels, Kind::Gauge, ratio)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use millrace_cluster::QuotaLimits;
    use prometheus_client::collector::Collector;
    use prometheus_client::encoding::text::encode;
    use prometheus_client::registry::Registry;

    use super::*;

    #[derive(Debug)]
    struct Uses(Vec<NamespaceUse>);

    impl Collector for Uses {
        fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
            figures(&mut encoder, &self.0)
        }
    }

    #[test]
    fn each_limit_of_a_namespace_has_a_series() {
        let shop = NamespaceUse {
            namespace: "shop".to_owned(),
            limits: QuotaLimits {
                bytes: Some(100),
                connections: Some(4),
                messages_per_second: None,
            },
            bytes: 25,
            messages_per_second: 9,
            connections: 6,
        };
        let mut registry = Registry::default();
        registry.register_collector(Box::new(Uses(vec![shop])));
        let mut text = String::new();
        encode(&mut text, &registry).unwrap();
        for line in [
            r#"quota_used_ratio{tenant="shop",what="bytes"} 0.25"#,
            r#"quota_used_ratio{tenant="shop",what="connections"} 1.5"#,
        ] {
            assert!(text.contains(line), "no {line} in:\n{text}");
        }
        assert!(!text.contains("messages_per_second"), "{text}");
    }
}
