//! Tests how the brokers of a cluster check clients: the mode, the access file, and when pods mount
//! the file.

use k8s_openapi::jiff::Timestamp;
use millrace_crds::BrokerCluster;
use millrace_crds::access::{AccessFile, Decisions, Issuer, Mode};
use millrace_operator::cluster::build;
use millrace_operator::cluster::certificates::Authority;
use millrace_operator::cluster::desired::Desired;
use millrace_operator::cluster::facts::{References, Running, TokenKeys};
use millrace_operator::cluster::object::Kind;
use millrace_operator::cluster::plan::{Plan, Step};
use millrace_operator::cluster::status::{Inputs, Outcome, status};
use millrace_operator::{condition, reasons};
use serde_json::{Value, json};

use crate::support::{
    DEFAULT_IMAGE, claimless, converged, plan, try_validated, validated, with_spec, words,
};

/// A cluster with this `spec.auth` and these fields in its status.
fn cluster(auth: &Value, status: Value) -> BrokerCluster {
    let mut cluster = with_spec(json!({ "auth": auth }));
    cluster.status = Some(serde_json::from_value(status).unwrap());
    cluster
}

/// The access file that the operator writes for the brokers.
fn file(desired: &Desired) -> AccessFile {
    let objects = build::objects(desired);
    let settings = objects.iter().find(|it| it.kind == Kind::ConfigMap);
    let text = settings.unwrap().body["data"]["access"].as_str().unwrap();
    serde_json::from_str(text).unwrap()
}

/// Reason and message of the condition `Warning`.
fn warning(desired: &Desired) -> Option<(String, String)> {
    let observed = converged(desired);
    let inputs = Inputs {
        previous: &Default::default(),
        generation: 1,
        desired: Some(desired),
        observed: Some(&observed),
        outcome: &Outcome::done(&Plan::default()),
        report: None,
    };
    let status = status(inputs, observed.now);
    assert_eq!(status.auth_mode, Some(desired.admission.mode));
    let warning = condition::find(&status.conditions, "Warning")?;
    Some((warning.reason.clone(), warning.message.clone()))
}

#[test]
fn a_cluster_that_says_nothing_is_open_and_warned_of() {
    let desired = validated(&with_spec(json!({})), claimless());

    assert_eq!(file(&desired).mode, Mode::Open);
    let (reason, message) = warning(&desired).unwrap();
    assert_eq!(reason, reasons::UNAUTHENTICATED);
    assert!(message.contains("spec.auth.mode"), "{message}");

    let chosen = cluster(&json!({ "mode": "Open" }), json!({}));
    assert_eq!(warning(&validated(&chosen, claimless())), None);
    // Only the chosen mode opens brokers that enforce.
    assert!(file(&desired).mode_is_assumed);
    assert!(!file(&validated(&chosen, claimless())).mode_is_assumed);
}

#[test]
fn quotas_reach_the_brokers_through_the_access_file() {
    let quotas = json!({
        "default": { "bytes": "10Gi" },
        "namespaces": [{ "name": "shop", "messagesPerSecond": 7 }],
    });
    let with = |quotas: &Value| with_spec(json!({ "tenancy": { "quotas": quotas } }));
    let desired = validated(&with(&quotas), claimless());

    let written = serde_json::to_value(file(&desired).quotas).unwrap();
    assert_eq!(written, quotas);
    assert_eq!(file(&desired).mode, Mode::Open);
    let without = validated(&with_spec(json!({})), claimless());
    assert_eq!(file(&without).quotas, None);

    let typo = json!({ "namespaces": [{ "name": "shop", "bytes": "10GB" }] });
    let invalid = try_validated(&with(&typo), claimless()).unwrap_err();
    let message = invalid.to_string();
    for part in ["spec.tenancy.quotas", "namespaces[0].bytes", "write 10G"] {
        assert!(message.contains(part), "{message}");
    }

    // The API server accepts this one.
    let small = json!({ "namespaces": [{ "name": "shop", "bytes": "0.5Mi" }] });
    let invalid = try_validated(&with(&small), claimless()).unwrap_err();
    assert!(invalid.to_string().contains("less than 1Mi"), "{invalid}");
}

#[test]
fn a_mode_that_is_removed_from_the_spec_stays() {
    let enforced = cluster(&json!({}), json!({ "authMode": "Enforce" }));

    let desired = validated(&enforced, claimless());

    assert_eq!(file(&desired).mode, Mode::Enforce);
    assert_eq!(warning(&desired), None);
}

#[test]
fn the_access_file_has_the_audience_and_the_keys_of_the_cluster() {
    let issuer = Issuer {
        issuer: "https://issuer".to_owned(),
        keys: json!({ "keys": [{ "kid": "a" }] }),
    };
    let references = References {
        keys: TokenKeys {
            issuers: vec![issuer.clone()],
            trouble: None,
            gap: None,
        },
        ..claimless()
    };
    let auth = json!({
        "mode": "Enforce",
        "sameNamespace": "Deny",
        "deny": ["jti:1"],
        "managers": ["system:serviceaccount:ops:admin"],
        "serviceAccounts": { "outageGrace": "1h", "maxLifetime": "24h" },
    });

    let file = file(&validated(&cluster(&auth, json!({})), references));

    let accounts = &file.service_accounts;
    assert_eq!(accounts.audiences, ["millrace.dev/shop/orders"]);
    assert_eq!(accounts.issuers, [issuer]);
    assert_eq!(accounts.outage_grace.as_str(), "1h");
    assert_eq!(accounts.max_lifetime.as_ref().unwrap().as_str(), "24h");
    assert_eq!(file.decisions, Decisions::Operator);
    assert_eq!(file.deny, ["jti:1"]);
    assert_eq!(file.managers, ["system:serviceaccount:ops:admin"]);
}

/// Brokers of an earlier feature level ignore the access file. If the others refused clients, the
/// result would depend on the broker that a client reaches.
#[test]
fn nobody_is_refused_until_every_broker_can_refuse() {
    let auth = json!({ "mode": "Enforce" });
    for (status, mode) in [
        (json!({ "featureLevel": 2 }), Mode::Audit),
        (json!({ "featureLevel": 3 }), Mode::Enforce),
        // A new cluster refuses clients from the beginning, before its feature level is known.
        (json!({}), Mode::Enforce),
    ] {
        let desired = validated(&cluster(&auth, status.clone()), claimless());

        assert_eq!(file(&desired).mode, mode, "{status}");
        let told = warning(&desired).map(|(reason, _)| reason);
        let expected = (mode == Mode::Audit).then(|| reasons::UNAUTHENTICATED.to_owned());
        assert_eq!(told, expected, "{status}");
    }
}

#[test]
fn keys_that_cannot_be_read_are_told_where_tokens_count() {
    for (mode, expected) in [("Open", None), ("Audit", Some(reasons::KEYS_STALE))] {
        let references = References {
            keys: TokenKeys {
                issuers: Vec::new(),
                trouble: Some("no right".to_owned()),
                gap: None,
            },
            ..claimless()
        };
        let desired = validated(&cluster(&json!({ "mode": mode }), json!({})), references);

        let warning = warning(&desired).map(|(reason, _)| reason);
        assert_eq!(warning.as_deref(), expected, "{mode}");
    }
}

#[test]
fn authorities_for_clients_come_to_the_brokers_with_a_name_of_their_own() {
    let listed = json!([
        { "secretName": "pods", "trustDomain": "cluster.local" },
        { "configMapName": "partners" },
        { "secretName": "empty" },
        { "secretName": "orders-authority" },
        { "configMapName": "orders-ca" },
        { "secretName": "long" },
    ]);
    let auth = json!({ "mode": "Enforce", "certificates": listed });
    let of_pods = Authority::new(Timestamp::now()).unwrap().certificate;
    let read = |count| vec![of_pods.clone(); count];
    let references = References {
        client_authorities: vec![read(1), read(2), read(0), read(1), read(1), read(100)],
        ..claimless()
    };

    let desired = validated(&cluster(&auth, json!({})), references);

    let found = file(&desired).certificates;
    let found: Vec<_> = found
        .iter()
        .map(|it| {
            (
                &*it.prefix,
                it.trust_domain.as_deref(),
                it.authority.clone().unwrap(),
            )
        })
        .collect();
    let pem = of_pods.pem();
    let expected = [
        ("tls:pods:", Some("cluster.local"), pem.clone()),
        ("tls:partners:", None, pem.repeat(2)),
    ];
    assert_eq!(found, expected);
    let (reason, message) = warning(&desired).unwrap();
    assert_eq!(reason, reasons::AUTHORITY_UNUSABLE);
    for what in [
        "Secret empty has no certificate in ca.crt",
        "Secret orders-authority has the CA of the brokers",
        "ConfigMap orders-ca has the CA of the brokers",
        "Secret long is too long",
    ] {
        assert!(message.contains(what), "{message}");
    }
}

/// The file needs another pod template, which restarts the brokers. An upgrade of the operator
/// alone must not do that.
#[test]
fn running_brokers_get_the_file_when_somebody_asks_for_what_it_does() {
    let running = || References {
        running: Some(Running {
            image: DEFAULT_IMAGE.to_owned(),
            resources: Default::default(),
            tells_volume: true,
            tells_zone: false,
            mounts_access: false,
        }),
        ..claimless()
    };
    for (auth, level, mounts) in [
        (json!({}), 3, false),
        (json!({ "mode": "Open" }), 3, false),
        (json!({ "mode": "Audit" }), 2, false),
        (json!({ "mode": "Audit" }), 3, true),
    ] {
        let cluster = cluster(&auth, json!({ "featureLevel": level }));
        let desired = validated(&cluster, running());
        let objects = build::objects(&desired);
        let set = objects.iter().find(|it| it.kind == Kind::StatefulSet);
        let pod = &set.unwrap().body["spec"]["template"]["spec"];
        let pod = serde_json::from_value(pod.clone()).unwrap();

        assert_eq!(build::mounts_access(&pod), mounts, "{auth}, level {level}");
    }
}

/// Without an annotation on the pods, the kubelet would take a minute or two to update the file.
#[test]
fn a_changed_access_file_is_brought_to_the_pods_at_once() {
    let enforced = |auth: Value| validated(&cluster(&auth, json!({})), claimless());
    let desired = enforced(json!({ "mode": "Enforce" }));
    let mut observed = converged(&desired);
    let begins = plan(&desired, &observed);
    assert_eq!(words(&begins), ["refresh orders-0"]);
    let Some(Step::Refresh { access_hash, .. }) = begins.steps.first() else {
        panic!("{begins:?}");
    };
    observed.pods[0].access_hash = Some(access_hash.clone());
    assert_eq!(plan(&desired, &observed), Plan::default());

    let denied = enforced(json!({ "mode": "Enforce", "deny": ["jti:1"] }));
    let first = plan(&denied, &observed);
    assert_eq!(words(&first), ["ConfigMap orders-config"]);
    observed.objects = converged(&denied).objects;
    assert_eq!(words(&plan(&denied, &observed)), ["refresh orders-0"]);
}

#[test]
fn a_changed_list_of_namespaces_is_brought_to_the_pods_at_once() {
    let admitting = |namespaces: &str| {
        let cluster = cluster(&json!({ "mode": "Enforce" }), json!({}));
        let mut desired = validated(&cluster, claimless());
        let settings = &mut desired.live_settings;
        settings.insert("client_objects".to_owned(), namespaces.to_owned());
        plan(&desired, &converged(&desired)).steps
    };

    let (before, after) = (admitting("a=1,b=1,only"), admitting("a=1,only"));

    assert!(matches!(after[..], [Step::Refresh { .. }]), "{after:?}");
    assert_ne!(before, after);
}

/// Every key of the settings is also an environment variable, and Linux limits each variable to 128
/// KiB.
#[test]
fn the_longest_access_file_fits_into_an_environment_variable() {
    const VARIABLE_BYTES_MAX: usize = 128 << 10;
    let account = format!(
        "system:serviceaccount:{}:{}",
        "n".repeat(63),
        "a".repeat(253)
    );
    let auth = json!({
        "mode": "Enforce",
        "deny": vec![&account; 100],
        "managers": vec![&account; 32],
        "serviceAccounts": { "audiences": vec!["a".repeat(253); 8] },
        "certificates": vec![json!({ "secretName": "s".repeat(253) }); 8],
    });
    let keys = json!({ "keys": ["k".repeat(32 << 10)] });
    let issuer = "i".repeat(1024);
    let authority = Authority::new(Timestamp::now()).unwrap().certificate;
    let references = References {
        client_authorities: vec![vec![authority; 4]; 8],
        keys: TokenKeys {
            issuers: vec![Issuer { issuer, keys }],
            trouble: None,
            gap: None,
        },
        ..claimless()
    };
    let desired = validated(&cluster(&auth, json!({})), references);

    let text = &desired.live_settings["access"];

    assert!(text.len() < VARIABLE_BYTES_MAX, "{} bytes", text.len());
}

#[test]
fn a_provider_reaches_the_brokers_and_only_its_secret_is_mounted() {
    let with = |oidc: Value| validated(&cluster(&json!({ "oidc": oidc }), json!({})), claimless());
    let pod = |desired: &Desired| {
        let objects = build::objects(desired);
        let set = objects.iter().find(|it| it.kind == Kind::StatefulSet);
        set.unwrap().body["spec"]["template"]["spec"].clone()
    };
    let public = with(json!({ "issuer": "https://id.test" }));
    assert_eq!(file(&public).oidc.unwrap().provider.prefix, "oidc:");
    assert_eq!(pod(&public), pod(&with(Value::Null)));

    let desired = with(json!({ "issuer": "https://id.test", "clientSecretName": "sso" }));
    let (pod, entry) = (pod(&desired), file(&desired).oidc.unwrap());
    let last = |list: &Value| list.as_array().unwrap().last().unwrap().clone();
    let (volume, mount) = (
        last(&pod["volumes"]),
        last(&pod["containers"][0]["volumeMounts"]),
    );
    assert_eq!(volume["name"], mount["name"]);
    assert_eq!(volume["secret"]["secretName"], "sso");
    assert_eq!(volume["secret"]["optional"], true);
    let path = [&mount["mountPath"], &volume["secret"]["items"][0]["path"]];
    assert_eq!(
        entry.client_secret_file,
        Some(path.map(|it| it.as_str().unwrap()).join("/"))
    );
}
