//! Tests which certificates are accepted, and which user each one names.

use millrace_crds::access::ClientAuthority;
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, ExtendedKeyUsagePurpose, IsCa,
    KeyPair, SanType, date_time_ymd,
};

use super::*;
use crate::{Access, AccessFile, Moment};

/// The first day of 2027, in seconds since 1970.
const NOW: u64 = 1_798_761_600;

type Issuer = CertifiedIssuer<'static, KeyPair>;

/// An authority. All of them have the same name.
fn authority() -> Issuer {
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap()
}

fn listed(authority: &Issuer, trust_domain: Option<&str>, prefix: &str) -> ClientAuthority {
    ClientAuthority {
        authority_file: None,
        authority: Some(authority.pem()),
        trust_domain: trust_domain.map(str::to_owned),
        prefix: prefix.to_owned(),
    }
}

/// Authorities without mistakes.
fn trusting(listed: &[ClientAuthority]) -> Authorities {
    let (authorities, mistakes) = Authorities::new(listed);
    assert_eq!(mistakes, []);
    authorities
}

/// The access of a node whose file lists one authority.
fn accepting(authority: &Issuer, now: Moment) -> Access {
    let access = Access::open([1; 32], now.clock);
    let (policy, _) = access.prepare(&AccessFile {
        certificates: vec![listed(authority, None, "tls:")],
        ..AccessFile::default()
    });
    access.replace(policy);
    access
}

fn sign(by: &Issuer, change: impl FnOnce(&mut CertificateParams)) -> CertificateDer<'static> {
    let mut params = CertificateParams::default();
    params.distinguished_name = rcgen::DistinguishedName::new();
    change(&mut params);
    let key = KeyPair::generate().unwrap();
    params.signed_by(&key, by).unwrap().der().clone()
}

fn shown(certificate: CertificateDer<'static>) -> ClientCertificate {
    ClientCertificate::new(&[certificate], &[]).unwrap()
}

fn uri(params: &mut CertificateParams, uri: &str) {
    let uri = SanType::URI(uri.try_into().unwrap());
    params.subject_alt_names.push(uri);
}

#[test]
fn a_spiffe_id_of_the_trust_domain_is_a_service_account_and_no_other_is() {
    let ours = authority();
    let authorities = trusting(&[listed(&ours, Some("cluster.local"), "tls:")]);
    let billing = "spiffe://cluster.local/ns/shop/sa/billing";
    for (ids, verdict) in [
        (vec![billing], Ok("system:serviceaccount:shop:billing")),
        (vec![billing, billing], Err(Unproven::Nameless)),
        (
            vec!["https://a", billing],
            Ok("system:serviceaccount:shop:billing"),
        ),
        (
            vec!["spiffe://other/ns/shop/sa/billing"],
            Err(Unproven::TrustDomain),
        ),
        (
            vec!["spiffe:///ns/shop/sa/billing"],
            Err(Unproven::TrustDomain),
        ),
        (vec!["spiffe://cluster.local"], Err(Unproven::Nameless)),
        (
            vec!["spiffe://cluster.local/ns/shop"],
            Err(Unproven::Nameless),
        ),
        (
            vec!["spiffe://cluster.local/ns/shop/sa/"],
            Err(Unproven::Nameless),
        ),
        (
            vec!["spiffe://cluster.local/ns/shop/sa/a/b"],
            Err(Unproven::Nameless),
        ),
        (
            vec!["spiffe://cluster.local/ns/a:b/sa/c"],
            Err(Unproven::Nameless),
        ),
        (
            vec!["spiffe://cluster.local/ns/shop/sa/%61"],
            Err(Unproven::Nameless),
        ),
        (
            vec!["millrace://cluster/0000000000000001"],
            Err(Unproven::OfBroker),
        ),
        (
            vec![billing, "millrace://cluster/0000000000000001"],
            Err(Unproven::OfBroker),
        ),
    ] {
        let certificate = sign(&ours, |params| {
            params.distinguished_name.push(DnType::CommonName, "ann");
            ids.iter().for_each(|id| uri(params, id));
        });
        let found = authorities.verify(&shown(certificate), NOW);
        let found = found.as_ref().map(Principal::user).map_err(|why| *why);
        assert_eq!(found, verdict, "{ids:?}");
    }
}

#[test]
fn a_service_account_is_the_same_whatever_proves_it() {
    let ours = authority();
    let authorities = trusting(&[listed(&ours, Some("a"), "tls:")]);
    let certificate = sign(&ours, |params| uri(params, "spiffe://a/ns/shop/sa/billing"));
    let principal = authorities.verify(&shown(certificate), NOW).unwrap();
    let by_token = Principal::service_account("shop", "billing", Proof::ServiceAccount);
    assert_eq!(principal.subject, by_token.subject);
    assert_eq!(principal.namespace(), Some("shop"));
}

#[test]
fn other_names_have_the_prefix_of_their_authority() {
    let ours = authority();
    let authorities = trusting(&[listed(&ours, None, "tls:partners:")]);
    for (name, group) in [("ann", "staff"), ("system:admin", "system:masters")] {
        let certificate = sign(&ours, |params| {
            let names = &mut params.distinguished_name;
            names.push(DnType::CommonName, name);
            names.push(DnType::OrganizationName, group);
        });
        let principal = authorities.verify(&shown(certificate), NOW).unwrap();
        assert_eq!(principal.user(), format!("tls:partners:{name}"));
        assert_eq!(principal.short_name(), name);
        let groups = &principal.subject.groups;
        assert_eq!(groups, &[format!("tls:partners:{group}")]);
        assert!(!principal.is_control());
        assert_eq!(principal.namespace(), None);
    }
    for name in ["", "a\nb"] {
        let certificate = sign(&ours, |params| {
            params.distinguished_name.push(DnType::CommonName, name);
        });
        let found = authorities.verify(&shown(certificate), NOW);
        assert_eq!(found.unwrap_err(), Unproven::Nameless, "{name:?}");
    }
    let nobody = authorities.verify(&shown(sign(&ours, |_| {})), NOW);
    assert_eq!(nobody.unwrap_err(), Unproven::Nameless);
}

#[test]
fn an_authority_speaks_for_its_own_names_only() {
    let (of_pods, partners, unknown) = (authority(), authority(), authority());
    let authorities = trusting(&[
        listed(&partners, None, "tls:partners:"),
        listed(&of_pods, Some("cluster.local"), "tls:pods:"),
    ]);
    let billing = "spiffe://cluster.local/ns/shop/sa/billing";
    for (by, verdict) in [
        (&of_pods, Ok("system:serviceaccount:shop:billing")),
        (&partners, Err(Unproven::TrustDomain)),
        (&unknown, Err(Unproven::Authority)),
    ] {
        let certificate = shown(sign(by, |params| uri(params, billing)));
        let found = authorities.verify(&certificate, NOW);
        let found = found.as_ref().map(Principal::user).map_err(|why| *why);
        assert_eq!(found, verdict);
    }
}

#[test]
fn a_certificate_has_its_time_and_its_use() {
    let ours = authority();
    let authorities = trusting(&[listed(&ours, None, "tls:")]);
    let verify = |change: &dyn Fn(&mut CertificateParams)| {
        let certificate = sign(&ours, |params| {
            params.distinguished_name.push(DnType::CommonName, "ann");
            change(params);
        });
        authorities.verify(&shown(certificate), NOW)
    };
    let ends = |year| verify(&|params| params.not_after = date_time_ymd(year, 1, 1));
    assert_eq!(ends(2028).unwrap().until, Some(NOW + 365 * 86_400));
    // The end of a principal is checked at its use.
    assert_eq!(ends(2026).unwrap().until, Some(NOW - 365 * 86_400));
    let early = verify(&|params| params.not_before = date_time_ymd(2027, 1, 2));
    assert_eq!(early.unwrap_err(), Unproven::Early);
    for (usage, is_accepted) in [
        (ExtendedKeyUsagePurpose::ClientAuth, true),
        (ExtendedKeyUsagePurpose::ServerAuth, false),
    ] {
        let found = verify(&|params| params.extended_key_usages = vec![usage.clone()]);
        assert_eq!(found.is_ok(), is_accepted, "{usage:?}");
    }
    let serial = verify(&|params| params.serial_number = Some(vec![0x80, 1].into()));
    assert_eq!(serial.unwrap().serial.as_deref(), Some("8001"));
}

#[test]
fn a_client_can_show_the_certificates_between_its_own_and_the_authority() {
    let root = authority();
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params
        .distinguished_name
        .push(DnType::CommonName, "between");
    params.not_after = date_time_ymd(2027, 6, 1);
    let between = CertifiedIssuer::signed_by(params, KeyPair::generate().unwrap(), &root).unwrap();
    let own = sign(&between, |params| {
        params.distinguished_name.push(DnType::CommonName, "ann");
    });
    let authorities = trusting(&[listed(&root, None, "tls:")]);
    let chain = [own.clone(), between.der().clone()];
    let whole = ClientCertificate::new(&chain, &[]).unwrap();
    let principal = authorities.verify(&whole, NOW).unwrap();
    assert_eq!(principal.until, Some(NOW + 151 * 86_400));
    let alone = authorities.verify(&shown(own), NOW);
    assert_eq!(alone.unwrap_err(), Unproven::Authority);
}

#[test]
fn a_certificate_of_the_brokers_authority_is_no_clients_even_if_it_is_listed() {
    let of_brokers = authority();
    let authorities = trusting(&[listed(&of_brokers, None, "tls:")]);
    let certificate = sign(&of_brokers, |params| {
        params.distinguished_name.push(DnType::CommonName, "ann");
    });
    let brokers = [of_brokers.der().clone()];
    let shown = ClientCertificate::new(&[certificate], &brokers).unwrap();
    let found = authorities.verify(&shown, NOW);
    assert_eq!(found.unwrap_err(), Unproven::OfBroker);
    assert!(ClientCertificate::new(&[], &brokers).is_none());
}

#[test]
fn an_authority_that_could_name_others_or_nobody_is_a_mistake() {
    let (ours, theirs) = (authority(), authority());
    let with = |prefix| listed(&ours, None, prefix);
    // One authority may have two trust domains.
    trusting(&[with("a:"), listed(&ours, Some("a"), "a:")]);
    let none = ClientAuthority {
        authority: Some("no certificate".to_owned()),
        ..with("a:")
    };
    for (listed, at, field) in [
        (vec![with("system:")], 0, ".prefix"),
        (vec![with("system:serviceaccount:")], 0, ".prefix"),
        (vec![with("sys")], 0, ".prefix"),
        (vec![with("")], 0, ".prefix"),
        (vec![with("a:"), listed(&theirs, None, "a:")], 1, ".prefix"),
        (
            vec![with("a:"), listed(&theirs, None, "a:b:")],
            1,
            ".prefix",
        ),
        (
            vec![with("a:b:"), listed(&theirs, None, "a:")],
            1,
            ".prefix",
        ),
        (vec![none], 0, ""),
    ] {
        let (authorities, mistakes) = Authorities::new(&listed);
        assert_eq!(mistakes.len(), 1, "{mistakes:?}");
        assert_eq!((mistakes[0].0, mistakes[0].1), (at, field));
        assert_eq!(authorities.is_empty(), at == 0);
    }
}

#[test]
fn the_bytes_of_a_known_certificate_are_no_token() {
    let (ours, now) = (authority(), Moment::now());
    let access = accepting(&ours, now);
    let ann = shown(sign(&ours, |params| {
        params.distinguished_name.push(DnType::CommonName, "ann");
    }));
    assert!(access.identify_certificate(&ann, now).is_ok());
    assert!(access.identify(ann.own(), now).is_err());
    assert!(access.identify(ann.chain_hash(), now).is_err());
}

#[test]
fn a_known_certificate_ends_with_the_intermediate_that_is_shown() {
    let (root, key) = (authority(), KeyPair::generate().unwrap());
    let ending = |year| {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params
            .distinguished_name
            .push(DnType::CommonName, "between");
        params.not_after = date_time_ymd(year, 1, 1);
        params
    };
    let renewed = ending(2028).signed_by(&key, &root).unwrap();
    let old = CertifiedIssuer::signed_by(ending(2026), key, &root).unwrap();
    let own = sign(&old, |params| {
        params.distinguished_name.push(DnType::CommonName, "ann");
    });
    let now = Moment {
        wall: NOW,
        ..Moment::now()
    };
    let access = accepting(&root, now);

    let year = 365 * 86_400;
    for (between, until) in [(old.der(), NOW - year), (renewed.der(), NOW + year)] {
        let chain = ClientCertificate::new(&[own.clone(), between.clone()], &[]).unwrap();
        let principal = access.identify_certificate(&chain, now).unwrap();
        assert_eq!(principal.until, Some(until));
    }
    let alone = access.identify_certificate(&shown(own), now);
    assert_eq!(alone.unwrap_err(), Unproven::Authority);
}
