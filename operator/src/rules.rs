//! The RBAC rules that the operator needs, as tables. A test compares the chart with them, and each
//! rule has a reason.

/// Permissions for one group of resources.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rule {
    /// API group; empty for the core group.
    pub group: &'static str,
    /// Plural names, with a subresource after a slash.
    pub resources: &'static [&'static str],
    /// Names of the objects; empty for all objects.
    pub names: &'static [&'static str],
    /// Allowed verbs.
    pub verbs: &'static [&'static str],
    /// Why the operator needs the rule.
    pub reason: &'static str,
}

const NONE: &[&str] = &[];

/// Rules for every namespace that the operator manages.
pub const OPERATOR: &[Rule] = &[
    Rule {
        group: "millrace.dev",
        resources: &["brokerclusters", "brokerbackups", "clusterlinks"],
        names: NONE,
        verbs: &["get", "list", "watch"],
        reason: "reads what is declared; never writes a spec",
    },
    Rule {
        group: "millrace.dev",
        resources: &["queues", "topics", "queuepolicies"],
        names: NONE,
        verbs: &["list", "watch"],
        reason: "reads what is declared; never one by one",
    },
    Rule {
        group: "millrace.dev",
        resources: &[
            "brokerclusters/status",
            "brokerbackups/status",
            "clusterlinks/status",
            "queues/status",
            "topics/status",
            "queuepolicies/status",
        ],
        names: NONE,
        verbs: &["patch"],
        reason: "reports",
    },
    Rule {
        group: "millrace.dev",
        resources: &["brokerclusters/finalizers"],
        names: NONE,
        verbs: &["update"],
        reason: "owner references that block deletion, where an admission plugin guards them",
    },
    Rule {
        group: "apps",
        resources: &["statefulsets"],
        names: NONE,
        verbs: &["get", "list", "watch", "create", "patch", "delete"],
        reason: "the broker pods; made anew, without them, when disks are to begin larger",
    },
    Rule {
        group: "",
        resources: &["configmaps", "serviceaccounts", "services"],
        names: NONE,
        verbs: &["get", "list", "watch", "create", "patch"],
        reason: "what broker pods refer to, what clients connect to, and whose tokens count",
    },
    Rule {
        group: "",
        resources: &["configmaps", "services"],
        names: NONE,
        verbs: &["delete"],
        reason: "copies of ca.crt that are not used any more; Services of brokers that are gone",
    },
    Rule {
        group: "policy",
        resources: &["poddisruptionbudgets"],
        names: NONE,
        verbs: &["get", "list", "watch", "create", "patch", "delete"],
        reason: "one broker at a time",
    },
    Rule {
        group: "",
        resources: &["secrets"],
        names: NONE,
        verbs: &["get", "list", "watch", "create", "patch", "delete"],
        reason: "control token and authority of a cluster: made once, never changed; deletes an \
                 authority that is replaced, or whose disks go; watches labelled access keys; \
                 fills those that ask for it; reads the credentials of a bucket",
    },
    Rule {
        group: "networking.k8s.io",
        resources: &["networkpolicies"],
        names: NONE,
        verbs: &["get", "create", "patch", "delete"],
        reason: "who can connect to the brokers, where spec.networkPolicy asks for it",
    },
    Rule {
        group: "",
        resources: &["pods"],
        names: NONE,
        verbs: &["list", "watch", "patch", "delete"],
        reason: "restarts a broker whose template changed; tells a broker which claim it has",
    },
    Rule {
        group: "",
        resources: &["persistentvolumeclaims"],
        names: NONE,
        verbs: &["get", "list", "watch", "patch", "delete"],
        reason: "whose data a claim holds, how large it is; deletes one that is replaced, or by \
                 spec.storage.retention",
    },
    Rule {
        group: "events.k8s.io",
        resources: &["events"],
        names: NONE,
        verbs: &["create", "patch"],
        reason: "events",
    },
    Rule {
        group: "",
        resources: &["events"],
        names: NONE,
        verbs: &["list"],
        reason: "says why a pod is not created or does not start, where only events know",
    },
    Rule {
        group: "authorization.k8s.io",
        resources: &["localsubjectaccessreviews"],
        names: NONE,
        verbs: &["create"],
        reason: "asks for the brokers whether a client may use queues and topics of the namespace",
    },
];

/// Cluster-wide rules for an operator that manages all namespaces.
pub const NAMESPACES: &[Rule] = &[Rule {
    group: "",
    resources: &["namespaces"],
    names: NONE,
    verbs: &["list", "watch"],
    reason: "labels by which clusters allow namespaces to use them",
}];

/// Rules for every managed namespace, for an operator that manages only some.
pub const NAMESPACE: &[Rule] = &[Rule {
    group: "",
    resources: &["namespaces"],
    names: NONE,
    verbs: &["get"],
    reason: "the same labels; in a Role the rule covers only its own namespace",
}];

/// Cluster-wide rules that are optional: without them, removals are sent to the brokers with a
/// delay.
pub const DEFINITIONS: &[Rule] = &[Rule {
    group: "apiextensions.k8s.io",
    resources: &["customresourcedefinitions"],
    names: &[
        "brokerclusters.millrace.dev",
        "queues.millrace.dev",
        "topics.millrace.dev",
    ],
    verbs: &["get"],
    reason: "deleting a definition deletes its resources, but must not delete messages",
}];

/// Rights for tokens that brokers cannot verify. Only cluster-wide.
pub const TOKENS: &[Rule] = &[Rule {
    group: "authentication.k8s.io",
    resources: &["tokenreviews"],
    names: NONE,
    verbs: &["create"],
    reason: "tokens of clients whose key or issuer the API server does not publish",
}];

/// Rights for what only the machine of a broker knows. Only cluster-wide.
pub const NODES: &[Rule] = &[
    Rule {
        group: "",
        resources: &["nodes"],
        names: NONE,
        verbs: &["get", "list"],
        reason: "the zone of a broker before Kubernetes 1.35, and the outside address of a node \
                 port; whether the machine of a volume is gone, and whether another is free",
    },
    Rule {
        group: "",
        resources: &["persistentvolumes"],
        names: NONE,
        verbs: &["get"],
        reason: "to which machines the volume of a broker can be attached",
    },
];

/// Rules for the namespace of the Lease.
pub const LEASE: &[Rule] = &[Rule {
    group: "coordination.k8s.io",
    resources: &["leases"],
    names: NONE,
    verbs: &["get", "create", "update"],
    reason: "elects the acting operator",
}];

/// Rules for `self-test`, in its namespace.
pub const SELF_TEST: &[Rule] = &[
    Rule {
        group: "millrace.dev",
        resources: &["brokerclusters", "queues"],
        names: NONE,
        verbs: &["get", "create", "delete"],
        reason: "makes a cluster and a queue and removes them",
    },
    Rule {
        group: "",
        resources: &["persistentvolumeclaims"],
        names: NONE,
        verbs: &["get", "delete"],
        reason: "claims outlive their cluster; this one must not",
    },
];

/// All tables, under the names that `millrace-operator rules` prints.
pub const ALL: &[(&str, &[Rule])] = &[
    ("operator", OPERATOR),
    ("namespaces", NAMESPACES),
    ("namespace", NAMESPACE),
    ("definitions", DEFINITIONS),
    ("tokens", TOKENS),
    ("nodes", NODES),
    ("lease", LEASE),
    ("selfTest", SELF_TEST),
];

/// All tables as one JSON document with rules in the format of RBAC, for comparison by programs.
#[must_use]
pub fn document() -> serde_json::Value {
    let rule = |rule: &Rule| {
        let mut json = serde_json::json!({
            "apiGroups": [rule.group],
            "resources": rule.resources,
            "verbs": rule.verbs,
        });
        if !rule.names.is_empty() {
            json["resourceNames"] = serde_json::json!(rule.names);
        }
        json
    };
    ALL.iter()
        .map(|(name, rules)| {
            let rules: Vec<serde_json::Value> = rules.iter().map(rule).collect();
            ((*name).to_owned(), serde_json::Value::Array(rules))
        })
        .collect::<serde_json::Map<_, _>>()
        .into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_rule_is_broader_than_it_says() {
        for (table, rules) in ALL {
            for rule in *rules {
                let words = [rule.resources, rule.verbs, rule.names].concat();
                assert!(
                    !words.contains(&"*") && rule.group != "*",
                    "{table}: {rule:?}"
                );
                assert!(
                    !rule.resources.is_empty() && !rule.verbs.is_empty(),
                    "{table}: {rule:?}"
                );
            }
        }
    }
}
