//! Says what to change if a cluster has no web page that a forwarded port can reach.

use millrace_cli::Failure;
use millrace_crds::Listeners;
use millrace_crds::listeners::TlsMode;

/// The port of the web page in the pods of the cluster `namespace`/`name`.
pub(crate) fn port(listeners: &Listeners, namespace: &str, name: &str) -> Result<u16, Failure> {
    match listeners.0.iter().find(|(kind, _)| kind.is_for_page()) {
        None => Err(Failure::not_found(format_args!(
            "{namespace}/{name} has no web UI. This adds it, and the brokers restart one by \
             one:\n  kubectl -n {namespace} patch brokercluster {name} --type merge -p \
             '{{\"spec\":{{\"listeners\":{{\"ui\":{{\"port\":7074}}}}}}}}'\nWith the chart, set \
             cluster.listeners.ui.port=7074"
        ))),
        Some((_, listener)) if listener.tls == Some(TlsMode::Required) => {
            Err(Failure::usage(format_args!(
                "the web UI of {namespace}/{name} requires TLS also on a forwarded port: name its \
                 https:// address with --url, or remove spec.listeners.ui.tls"
            )))
        }
        Some((kind, _)) => Ok(kind.port),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_cluster_without_a_page_is_told_the_patch_that_adds_it() {
        let of = |spec| port(&serde_json::from_value(spec).unwrap(), "shop", "main");
        let text = of(json!({})).unwrap_err().to_string();
        let patch = text.split('\'').nth(1).unwrap();
        let patch: serde_json::Value = serde_json::from_str(patch).unwrap();
        assert_eq!(of(patch["spec"]["listeners"].clone()).unwrap(), 7074);
        assert_eq!(of(json!({"ui": {"port": 80}})).unwrap(), 7074);
        assert!(of(json!({"ui": {"port": 80, "tls": "Required"}})).is_err());
    }
}
