//! Refuses requests that another site has caused, that name a foreign host, or that lack TLS. The
//! guards run before anything else, in every access mode.

use std::net::IpAddr;

use hyper::http::request::Parts;
use hyper::http::uri::Authority;
use hyper::{Method, StatusCode};
use millrace_cluster::Mode;
use millrace_front::{AnonymousAccess, TlsMode};

use crate::reply::Fault;
use crate::server::Browser;

pub(crate) fn check(browser: &Browser, head: &Parts) -> Result<(), Fault> {
    let refused = |text: &str| Err(Fault::new(StatusCode::FORBIDDEN, text));
    let is_own = |authority: &str| host_of(authority).is_some_and(|it| is_own_host(browser, &it));
    if head.headers.get_all("host").iter().count() != 1 || !is_own(header(head, "host")) {
        return refused(
            "The web UI does not answer under this host name. List the name in \
             spec.listeners.ui.hosts, or in --ui-hosts.",
        );
    }
    let site = &browser.site;
    let (mode, peer) = (site.cluster.access().mode(), browser.link.address().ip());
    if !browser.link.is_encrypted() && needs_tls(site.settings.tls, mode, peer) {
        return refused(
            "The web UI needs https:// here. For a proxy that ends TLS, set spec.listeners.ui.tls \
             to Optional, or --ui-tls to optional.",
        );
    }
    match is_of_own_site(head, is_own) {
        true => Ok(()),
        false => refused("The request did not come from this page, and has changed nothing."),
    }
}

/// True if a visitor without a login gets payloads and actions. A request for a listed name has
/// come through a proxy, so a port on loopback is no protection then.
pub(crate) fn trusts_anonymous(browser: &Browser, head: &Parts) -> bool {
    let is_local = host_of(header(head, "host")).is_some_and(|host| is_loopback(&host));
    match browser.site.settings.page.anonymous {
        Some(access) => access == AnonymousAccess::Full,
        None => browser.site.is_on_loopback && is_local,
    }
}

/// The first value of a header; empty if there is none, or it is not ASCII.
pub(crate) fn header<'a>(head: &'a Parts, name: &str) -> &'a str {
    let value = head.headers.get(name).and_then(|it| it.to_str().ok());
    value.unwrap_or_default()
}

/// A connection from loopback, as of a forwarded port, has crossed no network in the clear.
fn needs_tls(tls: TlsMode, mode: Mode, peer: IpAddr) -> bool {
    match tls {
        TlsMode::Optional => false,
        TlsMode::Required => true,
        TlsMode::RequiredInEnforce => mode == Mode::Enforce && !peer.to_canonical().is_loopback(),
    }
}

/// `same-site` counts as foreign, because another port of the same host is that.
fn is_of_own_site(head: &Parts, is_own: impl Fn(&str) -> bool) -> bool {
    let only_reads = head.method == Method::GET || head.method == Method::HEAD;
    if only_reads && header(head, "sec-fetch-mode") == "navigate" {
        // A link from another site may open a page; the headers of the reply forbid frames.
        return true;
    }
    let origin = head.headers.get("origin").map(|_| header(head, "origin"));
    let origin = origin.map(|it| it.split_once("://").map_or("", |(_, authority)| authority));
    let is_host = |origin: &str| origin.eq_ignore_ascii_case(header(head, "host"));
    match header(head, "sec-fetch-site") {
        // A proxy may have replaced `Host`, and the browser has compared the origins itself.
        "same-origin" => origin.is_none_or(is_own),
        "none" => only_reads && origin.is_none(),
        "" => origin.map_or(only_reads, is_host),
        _ => false,
    }
}

fn is_own_host(browser: &Browser, host: &str) -> bool {
    let settings = &browser.site.settings;
    let advertised = settings.advertised.as_deref().and_then(host_of);
    is_loopback(host)
        || host.parse::<IpAddr>().ok() == Some(browser.reached)
        || advertised.as_deref() == Some(host)
        || settings.page.hosts.iter().any(|listed| listed == host)
}

fn is_loopback(host: &str) -> bool {
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(|it| it.is_loopback())
}

/// The host of `HOST[:PORT]` in lower case, without brackets and without a last dot.
fn host_of(authority: &str) -> Option<String> {
    let parsed = authority.parse::<Authority>().ok();
    let parsed = parsed.filter(|_| !authority.contains('@'))?;
    let host = parsed.host().trim_start_matches('[');
    Some(host.trim_end_matches([']', '.']).to_ascii_lowercase())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_forwarded_port_gets_by_without_tls_while_rights_are_enforced() {
        for (tls, mode, peer, expected) in [
            (TlsMode::RequiredInEnforce, Mode::Enforce, "10.0.0.1", true),
            (TlsMode::RequiredInEnforce, Mode::Enforce, "::1", false),
            (TlsMode::RequiredInEnforce, Mode::Open, "10.0.0.1", false),
            (TlsMode::Required, Mode::Open, "127.0.0.1", true),
            (TlsMode::Optional, Mode::Enforce, "10.0.0.1", false),
        ] {
            assert_eq!(needs_tls(tls, mode, peer.parse().unwrap()), expected);
        }
        let mapped = "::ffff:127.0.0.1".parse().unwrap();
        assert!(!needs_tls(
            TlsMode::RequiredInEnforce,
            Mode::Enforce,
            mapped
        ));
    }

    #[test]
    fn a_name_that_only_looks_like_loopback_is_none() {
        let is_local = |authority| host_of(authority).is_some_and(|host| is_loopback(&host));
        for own in ["LOCALHOST:1", "localhost.", "127.0.0.2", "[::1]:80"] {
            assert!(is_local(own), "{own}");
        }
        for foreign in ["", "127.0.0.1.example", "a@localhost", "localhost@a"] {
            assert!(!is_local(foreign), "{foreign}");
        }
    }
}
