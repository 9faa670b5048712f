//! The cluster's own authority and the certificates of its brokers, with real keys.

use std::collections::BTreeMap;

use k8s_openapi::jiff::{SignedDuration, Timestamp};
use millrace_crds::{BrokerClusterStatus, NodeCertificates};
use millrace_operator::cluster::certificates::{
    Authority, AuthorityState, BrokerCertificate, BrokerIdentity, Certificate, PeerEncryption,
};
use millrace_operator::cluster::desired::Desired;
use millrace_operator::cluster::facts::Observed;
use millrace_operator::cluster::object::Kind;
use millrace_operator::cluster::plan::{Plan, Step};
use millrace_operator::cluster::status::{Inputs, Outcome, recorded, status};
use millrace_operator::{condition, reasons};
use rcgen::{CertificateParams, KeyPair, SignatureAlgorithm};
use serde_json::{Value, json};

use crate::support::{claimless, converged, node, plan, validated, with_spec, words};

/// Time after which every client has a changed ConfigMap.
const CLIENTS_LAG: SignedDuration = SignedDuration::from_mins(2);
const DAY: SignedDuration = SignedDuration::from_hours(24);

/// A signing request, as a broker makes it.
fn request() -> Vec<u8> {
    request_for(&rcgen::PKCS_ECDSA_P256_SHA256)
}

fn request_for(algorithm: &'static SignatureAlgorithm) -> Vec<u8> {
    let key = KeyPair::generate_for(algorithm).unwrap();
    let request = CertificateParams::default().serialize_request(&key);
    request.unwrap().der().to_vec()
}

/// A cluster of three brokers that can have certificates. Carries out plans, and checks after each
/// step that brokers and clients trust every certificate in use.
struct Model {
    desired: Desired,
    observed: Observed,
    /// The content of the Secret.
    authority: Option<Authority>,
    /// Every authority that there was.
    made: Vec<Certificate>,
    /// Contents of the ConfigMap for clients, with their times.
    published: Vec<(Timestamp, Vec<Certificate>)>,
}

impl Model {
    fn with(tls: &Value) -> Self {
        let desired = validated(
            &with_spec(json!({ "replicas": 3, "tls": tls })),
            claimless(),
        );
        let mut observed = converged(&desired);
        observed.now = "2026-01-01T00:00:00Z".parse().unwrap();
        for ordinal in 0..3 {
            let broker = BrokerCertificate::Supported {
                request: request(),
                certificate: None,
                trusted: [].into(),
                peers: PeerEncryption::default(),
            };
            let brokers = &mut observed.certificates.brokers;
            brokers.insert(desired.key.pod(ordinal), broker);
        }
        Self {
            desired,
            observed,
            authority: None,
            made: Vec::new(),
            published: Vec::new(),
        }
    }

    /// A cluster whose brokers have certificates, and nothing is left to do.
    fn settled() -> Self {
        let mut model = Self::with(&json!({}));
        model.settle(usize::MAX);
        model
    }

    fn plan(&self) -> Plan {
        plan(&self.desired, &self.observed)
    }

    /// Reconciles every minute until nothing is left to do. Each time, the operator dies after this
    /// many steps. Returns all steps.
    fn settle(&mut self, lives_for: usize) -> Vec<String> {
        let mut done = Vec::new();
        for _ in 0..200 {
            let plan = self.plan();
            let is_changing = self.authority_status().is_some_and(|it| it.step.is_some());
            if plan.steps.is_empty() && !is_changing {
                return done;
            }
            done.extend(words(&plan).into_iter().take(lives_for));
            for step in plan.steps.into_iter().take(lives_for) {
                self.carry_out(step);
                self.check();
            }
            self.observed.now += SignedDuration::from_mins(1);
        }
        panic!("it never ends: {done:?}");
    }

    /// Reconciles every minute, this many times.
    fn reconcile(&mut self, times: usize) {
        for _ in 0..times {
            for step in self.plan().steps {
                self.carry_out(step);
                self.check();
            }
            self.observed.now += SignedDuration::from_mins(1);
        }
    }

    fn authority_status(&self) -> Option<&millrace_crds::AuthorityStatus> {
        self.observed.status.as_ref()?.authority.as_ref()
    }

    fn carry_out(&mut self, step: Step) {
        let now = self.observed.now;
        match step {
            Step::Record(record) => {
                let before = self.observed.status.take().unwrap_or_default();
                // As it comes back from the API server.
                let after = serde_json::to_value(recorded(&before, &record, now)).unwrap();
                let after: BrokerClusterStatus = serde_json::from_value(after).unwrap();
                self.observed.status = Some(after);
            }
            Step::Apply(object) => {
                assert_eq!(
                    (object.kind, object.name.as_str()),
                    (Kind::ConfigMap, "orders-ca")
                );
                let pem = object.body["data"]["ca.crt"].as_str().unwrap();
                let trusted = Certificate::all_in(pem);
                self.published.push((now, trusted.clone()));
                self.observed.certificates.trusted = trusted;
                let place = (object.kind, object.name);
                self.observed.objects.insert(place, object.body);
            }
            Step::CreateAuthority => {
                let authority = Authority::new(now).unwrap();
                self.made.push(authority.certificate.clone());
                self.observed.certificates.authority = AuthorityState::Present {
                    uid: format!("authority-{}", self.made.len()),
                    certificate: authority.certificate.clone(),
                };
                self.authority = Some(authority);
            }
            Step::DeleteAuthority { .. } => self.delete_authority(),
            Step::Certify {
                pod,
                node_id,
                authorities,
            } => self.install(&pod, node_id, &authorities),
            Step::RequireEncryption { pod, is_required } => {
                self.peers(&pod).is_required = is_required;
            }
            other => panic!("{other:?}"),
        }
    }

    /// Deletes the Secret.
    fn delete_authority(&mut self) {
        self.authority = None;
        self.observed.certificates.authority = AuthorityState::Missing;
    }

    fn install(&mut self, pod: &str, node_id: Option<String>, authorities: &[Certificate]) {
        let now = self.observed.now;
        let brokers = &mut self.observed.certificates.brokers;
        let Some(BrokerCertificate::Supported {
            request: asked,
            certificate,
            trusted,
            ..
        }) = brokers.get_mut(pod)
        else {
            panic!("{pod} can have no certificate");
        };
        let has_one = certificate.is_some() || node_id.is_some();
        assert!(has_one, "{pod} cannot report authorities");
        *trusted = authorities.iter().map(Certificate::fingerprint).collect();
        if let Some(node_id) = node_id {
            let broker = BrokerIdentity {
                names: [
                    self.desired.key.certificate_names(pod),
                    self.desired.further_hosts(pod),
                ]
                .concat(),
                cluster_id: "id".to_owned(),
                node_id,
            };
            let authority = self.authority.as_ref().unwrap();
            *certificate = Some(authority.sign(asked, &broker, now).unwrap());
            *asked = request();
        }
    }

    /// Certificates with the fingerprints that their brokers trust.
    fn in_use(&self) -> Vec<(&Certificate, Vec<Vec<u8>>)> {
        let brokers = self.observed.certificates.brokers.values();
        let in_use = brokers.filter_map(|broker| match broker {
            BrokerCertificate::Supported {
                certificate: Some(certificate),
                trusted,
                ..
            } => Some((certificate, trusted.iter().cloned().collect())),
            _ => None,
        });
        in_use.collect()
    }

    /// Checks that every broker with a certificate, and every client, trusts all certificates.
    fn check(&self) {
        let in_use = self.in_use();
        let learnt = self.observed.now - CLIENTS_LAG;
        let mut seen = self.published.iter().rev();
        let seen = seen.find(|(at, _)| *at <= learnt);
        for (certificate, _) in &in_use {
            let mut made = self.made.iter();
            let authority = made.find(|it| certificate.is_signed_by(it)).unwrap();
            let fingerprint = authority.fingerprint();
            let is_trusted = in_use
                .iter()
                .all(|(_, trusted)| trusted.contains(&fingerprint));
            assert!(is_trusted, "a broker refuses another");
            if let Some((_, trusted)) = seen {
                assert!(trusted.contains(authority), "a client refuses a broker");
            }
        }
    }

    /// What a broker reports of its connections with the others.
    fn peers(&mut self, pod: &str) -> &mut PeerEncryption {
        match self.observed.certificates.brokers.get_mut(pod) {
            Some(BrokerCertificate::Supported { peers, .. }) => peers,
            other => panic!("{pod}: {other:?}"),
        }
    }

    /// All brokers report these numbers of encrypted and other connections.
    fn connect(&mut self, encrypted: u32, plain: u32) {
        for ordinal in 0..3 {
            let peers = self.peers(&format!("orders-{ordinal}"));
            (peers.encrypted, peers.plain) = (encrypted, plain);
        }
    }

    /// Carries out the present plan, and returns its steps.
    fn carry_out_all(&mut self) -> Vec<String> {
        let plan = self.plan();
        let done = words(&plan);
        plan.steps.into_iter().for_each(|step| self.carry_out(step));
        done
    }

    /// Reason and message of the condition `Warning`.
    fn warning(&self) -> Option<(String, String)> {
        let status = self.status();
        let warning = condition::find(&status.conditions, "Warning")?;
        Some((warning.reason.clone(), warning.message.clone()))
    }

    /// The status after a reconciliation.
    fn status(&self) -> BrokerClusterStatus {
        let previous = self.observed.status.clone().unwrap_or_default();
        let inputs = Inputs {
            previous: &previous,
            generation: 1,
            desired: Some(&self.desired),
            observed: Some(&self.observed),
            outcome: &Outcome::done(&Plan::default()),
            report: None,
        };
        status(inputs, self.observed.now)
    }
}

#[test]
fn every_broker_gets_a_certificate_of_the_clusters_own_authority() {
    let mut model = Model::with(&json!({}));

    let done = model.settle(usize::MAX);

    let nodes = [0, 1, 2].map(|ordinal| format!("certify orders-{ordinal} {}", node(ordinal)));
    let first = [
        "create authority",
        "ConfigMap orders-ca",
        "record authority",
    ];
    assert_eq!(done, [&first.map(str::to_owned)[..], &nodes].concat());
    assert_eq!(model.in_use().len(), 3);
    let authority = model.authority_status().unwrap();
    assert_eq!(authority.fingerprint, model.made[0].fingerprint_text());
    let ten_years = authority.expires_at.0.duration_since(model.observed.now);
    assert!(ten_years > DAY * 3650, "{ten_years}");
}

#[test]
fn clusters_whose_brokers_can_have_no_certificate_or_should_have_none_are_left_alone() {
    let mut old = Model::with(&json!({}));
    for broker in old.observed.certificates.brokers.values_mut() {
        *broker = BrokerCertificate::Unsupported;
    }
    assert_eq!(old.plan(), Plan::default());

    let off = Model::with(&json!({ "nodes": "None" }));
    assert_eq!(off.plan(), Plan::default());
}

#[test]
fn a_new_name_from_outside_gets_into_every_certificate_once() {
    let mut model = Model::settled();
    let hosts = ["queues.example", "192.0.2.7", "2001:db8::7"];
    let has_all = |model: &Model| {
        let has = |certificate: &Certificate| hosts.iter().all(|it| certificate.has_host(it));
        model
            .in_use()
            .iter()
            .all(|(certificate, _)| has(certificate))
    };
    assert!(!has_all(&model));

    model.desired = Model::with(&json!({ "extraHosts": hosts })).desired;

    assert_eq!(model.settle(usize::MAX).len(), 3);
    assert!(has_all(&model));
    let (first, _) = model.in_use()[0];
    assert!(first.has_host("orders-0.orders-nodes.shop.svc"));
    assert!(!first.has_host("example"));
}

#[test]
fn certificates_get_the_domain_of_the_kubernetes_cluster() {
    let mut model = Model::settled();

    model.desired.platform.domain = Some("corp.test".to_owned());

    assert_eq!(model.settle(usize::MAX).len(), 3);
    let (first, _) = model.in_use()[0];
    for host in ["orders", "orders-0.orders-nodes"] {
        assert!(first.has_host(&format!("{host}.shop.svc.corp.test")));
    }
}

#[test]
fn certificates_are_renewed_after_a_month_and_told_of_when_that_fails() {
    let mut model = Model::settled();
    let unauthenticated = model.warning().unwrap().0;
    assert_eq!(unauthenticated, reasons::UNAUTHENTICATED);

    model.observed.now += DAY * 29;
    assert_eq!(model.plan(), Plan::default());
    model.observed.now += DAY * 2;
    let renewed = words(&model.plan());
    assert_eq!(renewed.len(), 3, "{renewed:?}");
    assert_eq!(renewed[0], "certify orders-0 node-0");

    model.observed.now += DAY * 136;
    let (reason, message) = model.warning().unwrap();
    assert_eq!(reason, reasons::CERTIFICATE_EXPIRING);
    assert!(message.contains("orders-2 at 2026-06-30"), "{message}");

    model.settle(usize::MAX);
    assert_eq!(model.warning().unwrap().0, unauthenticated);
}

/// The deletion of the Secret asks for another authority.
#[test]
fn a_new_authority_takes_over_without_a_refusal_wherever_the_operator_dies() {
    for lives_for in [1, 2, 3, 4, usize::MAX] {
        let mut model = Model::settled();
        model.delete_authority();

        let done = model.settle(lives_for);

        let recorded = done.iter().filter_map(|step| step.strip_prefix("record "));
        let recorded: Vec<&str> = recorded.collect();
        assert_eq!(
            recorded,
            ["Trust", "Sign", "Forget", "authority"],
            "{lives_for}"
        );
        assert_eq!(model.made.len(), 2);
        let in_use = model.in_use();
        assert!(in_use.iter().all(|(it, _)| it.is_signed_by(&model.made[1])));
        assert_eq!(model.observed.certificates.trusted, model.made[1..]);
    }
}

#[test]
fn an_authority_is_replaced_a_year_before_its_end_and_one_without_a_key_at_once() {
    let mut ending = Model::settled();
    ending.observed.now += DAY * 3300;
    // The brokers were renewed all the time.
    for ordinal in 0..3 {
        let authorities = ending.made.clone();
        ending.install(
            &format!("orders-{ordinal}"),
            Some(node(ordinal)),
            &authorities,
        );
    }
    let begins = words(&ending.plan());
    assert_eq!(begins, ["delete authority authority-1", "create authority"]);
    ending.settle(usize::MAX);
    assert_eq!(ending.made.len(), 2);

    let mut broken = Model::settled();
    let uid = "authority-1".to_owned();
    broken.observed.certificates.authority = AuthorityState::Unusable { uid };
    assert_eq!(words(&broken.plan()), begins);
}

#[test]
fn a_new_authority_waits_for_a_broker_that_does_not_answer_and_names_it() {
    let mut model = Model::settled();
    model.delete_authority();
    let brokers = &mut model.observed.certificates.brokers;
    let silent = brokers.insert("orders-1".to_owned(), BrokerCertificate::Unknown);
    model.reconcile(20);

    let step = model.authority_status().unwrap().step.as_deref();
    assert_eq!(step, Some("Trust"));
    let (reason, message) = model.warning().unwrap();
    assert_eq!(reason, reasons::AUTHORITY_CHANGING);
    assert!(message.contains("waiting for orders-1"), "{message}");

    let brokers = &mut model.observed.certificates.brokers;
    brokers.insert("orders-1".to_owned(), silent.unwrap());
    model.settle(usize::MAX);
    assert_eq!(model.in_use().len(), 3);
}

#[test]
fn a_broker_that_joins_during_the_change_gets_its_certificate_and_holds_up_nothing() {
    let mut model = Model::settled();
    model.delete_authority();
    model.reconcile(4);
    let new = BrokerCertificate::Supported {
        request: request(),
        certificate: None,
        trusted: [].into(),
        peers: PeerEncryption::default(),
    };
    let brokers = &mut model.observed.certificates.brokers;
    brokers.insert("orders-2".to_owned(), new);

    let begins = words(&model.plan());
    assert_eq!(begins, ["certify orders-2 node-2"]);
    model.settle(usize::MAX);
    assert_eq!(model.in_use().len(), 3);
}

#[test]
fn encryption_is_required_once_every_broker_has_reported_it_and_until_one_is_new() {
    let mut model = Model::settled();
    model.connect(1, 1);
    assert_eq!(model.plan(), Plan::default());
    model.connect(2, 0);
    model.peers("orders-1").encrypted = 1;
    assert_eq!(model.plan(), Plan::default());
    model.connect(2, 0);

    let all = |word: &str| [0, 1, 2].map(|ordinal| format!("{word} orders-{ordinal}"));
    let record = ["record authority".to_owned()];
    let begins = [&record[..], &all("require encryption")].concat();
    assert_eq!(model.carry_out_all(), begins);
    let since = model
        .authority_status()
        .unwrap()
        .encryption_required_since
        .clone();
    assert!(since.is_some());

    // Two brokers restart at once, and one of them does not answer yet.
    model.connect(0, 0);
    let silent = BrokerCertificate::Unknown;
    let brokers = &mut model.observed.certificates.brokers;
    let before = brokers.insert("orders-2".to_owned(), silent).unwrap();
    assert_eq!(model.plan(), Plan::default());
    let brokers = &mut model.observed.certificates.brokers;
    brokers.insert("orders-2".to_owned(), before);

    let new = BrokerCertificate::Supported {
        request: request(),
        certificate: None,
        trusted: [].into(),
        peers: PeerEncryption::default(),
    };
    let brokers = &mut model.observed.certificates.brokers;
    brokers.insert("orders-2".to_owned(), new);
    let lifted = ["require nothing orders-0", "require nothing orders-1"].map(str::to_owned);
    let certified = ["certify orders-2 node-2".to_owned()];
    assert_eq!(
        model.carry_out_all(),
        [&record[..], &lifted, &certified].concat()
    );
    assert_eq!(model.plan(), Plan::default());
    model.connect(2, 0);
    assert_eq!(model.carry_out_all(), begins);
}

#[test]
fn brokers_that_should_have_no_certificates_require_no_encryption() {
    let mut model = Model::settled();
    model.connect(2, 0);
    model.carry_out_all();
    model.desired.node_certificates = NodeCertificates::None;

    let lifted = [0, 1, 2].map(|ordinal| format!("require nothing orders-{ordinal}"));
    assert_eq!(words(&model.plan()), lifted);
    assert!(
        model.status().authority.is_some(),
        "the brokers were not told"
    );
    model.carry_out_all();
    assert_eq!(model.plan(), Plan::default());
    assert_eq!(model.status().authority, None);
}

#[test]
fn a_paused_cluster_gets_no_certificates() {
    let mut model = Model::with(&json!({}));
    model.desired.reconcile = millrace_crds::Reconcile::Paused;

    assert_eq!(model.plan().steps, []);
}

#[test]
fn an_authority_survives_its_secret_and_a_certificate_says_whose_it_is() {
    let now = "2026-01-01T00:00:00Z".parse().unwrap();
    let authority = Authority::new(now).unwrap();
    let mut data = authority.secret_data();
    assert_eq!(Authority::from_secret(&data), Some(authority.clone()));
    assert!(
        !format!("{authority:?}").contains("PRIVATE"),
        "it shows its key"
    );

    let broker = BrokerIdentity {
        names: vec!["main-0.main-nodes.shop.svc".to_owned()],
        cluster_id: "c1".to_owned(),
        node_id: "00000000000000a1".to_owned(),
    };
    let signed = authority.sign(&request(), &broker, now).unwrap();
    assert!(signed.is_signed_by(&authority.certificate));
    let read = Certificate::all_in(&signed.pem());
    assert_eq!(read.first(), Some(&signed));
    assert_eq!(signed.ends.duration_since(now), DAY * 180);
    for name in [
        "main-0.main-nodes.shop.svc",
        "millrace://c1/00000000000000a1",
    ] {
        let mut parts = signed.der().windows(name.len());
        assert!(parts.any(|part| part == name.as_bytes()), "{name}");
    }
    let on_p384 = request_for(&rcgen::PKCS_ECDSA_P384_SHA384);
    assert!(authority.sign(&on_p384, &broker, now).is_ok());
    for other in [b"no request".to_vec(), request_for(&rcgen::PKCS_ED25519)] {
        let refused = authority.sign(&other, &broker, now);
        assert!(refused.is_err(), "{refused:?}");
    }

    let other = Authority::new(now).unwrap().secret_data();
    data.insert("tls.key".to_owned(), other["tls.key"].clone());
    assert_eq!(Authority::from_secret(&data), None, "the key is another's");
    assert_eq!(Authority::from_secret(&BTreeMap::new()), None);
}
