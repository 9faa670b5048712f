//! Logs the client of a request in, and chooses what answers the request.

use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hyper::body::Incoming;
use hyper::header::{AUTHORIZATION, HeaderName, ORIGIN};
use hyper::http::request::Parts;
use hyper::{Method, StatusCode};
use millrace_amqp::{HostLogin, Management};
use millrace_cluster::{Caller, Cluster, List, Login, RetryPolicy};
use millrace_front::{Link, ListenerSettings};
use millrace_types::{Address, ErrorCode, Refusal};
use serde_json::{Value, json};
use tokio::sync::SemaphorePermit;
use tokio::time::timeout;

use crate::fault::HttpFault;
use crate::server::HttpFront;
use crate::target::Target;
use crate::{
    connections, consumers, definitions, exchanges, health, hosts, listing, nodes, queues, writes,
};

/// KEDA gives a request three seconds.
const LEADER_WAIT: RetryPolicy = RetryPolicy::up_to(Duration::from_secs(2));
/// Upper bound of the time that a list waits for its turn.
const TURN_WITHIN: Duration = Duration::from_secs(5);

/// A request of a client that has logged in.
#[derive(Debug)]
pub(crate) struct Call<'a> {
    pub(crate) front: &'a HttpFront,
    pub(crate) cluster: &'a Cluster,
    pub(crate) caller: Caller,
    pub(crate) target: &'a Target,
    /// The proven user; the name of the login if rights are not enforced.
    user: String,
    /// The namespace that the virtual host `/` stands for.
    home: String,
    link: &'a Link,
    settings: &'a Arc<ListenerSettings>,
}

#[derive(Debug)]
pub(crate) struct Answer {
    pub(crate) status: StatusCode,
    pub(crate) text: String,
    pub(crate) headers: Vec<(HeaderName, String)>,
}

impl Answer {
    pub(crate) fn of(body: &Value) -> Self {
        Self {
            status: StatusCode::OK,
            text: body.to_string(),
            headers: Vec::new(),
        }
    }

    pub(crate) const fn empty(status: StatusCode) -> Self {
        Self {
            status,
            text: String::new(),
            headers: Vec::new(),
        }
    }
}

pub(crate) async fn run(
    front: &HttpFront,
    link: &Link,
    settings: &Arc<ListenerSettings>,
    head: &Parts,
    body: Incoming,
) -> Result<Answer, HttpFault> {
    let is_read = matches!(head.method, Method::GET | Method::HEAD);
    // This port serves no pages, so a browser can only be acting for the page of another site.
    let site = head.headers.get("sec-fetch-site");
    if !is_read && (head.headers.contains_key(ORIGIN) || site.is_some_and(|it| it != "none")) {
        let text = "this API takes no changes from web pages";
        return Err(Refusal::new(ErrorCode::NotAllowed, text).into());
    }
    let target = Target::parse(&head.uri)?;
    let (name, password) = credentials(head)?;
    let login = Login {
        name: &name,
        password: &password,
        certificate: link.certificate().cloned(),
    };
    let logged_in = front.cluster.login(link.caller(), login).await?;
    let principal = logged_in.principal.as_deref();
    let call = Call {
        front,
        cluster: &front.cluster,
        caller: logged_in.caller.awaiting_leader(LEADER_WAIT),
        target: &target,
        user: principal.map_or(&*name, |it| it.user()).to_owned(),
        home: principal
            .and_then(|it| it.namespace())
            .unwrap_or(&settings.namespace)
            .to_owned(),
        link,
        settings,
    };
    if let Some(unread) = link.unread() {
        unread.ready().await?;
    }
    let path: Vec<&str> = target.segments.iter().map(String::as_str).collect();
    if let ["api", kind, host, ..] = path[..]
        && !["connections", "nodes"].contains(&kind)
    {
        front.cluster.learn_host(&call.caller, host).await?;
    }
    match path.split_first() {
        Some((&"api", rest)) if is_read => Ok(Answer::of(&call.get(rest).await?)),
        Some((&"api", rest)) => writes::run(&call, head, rest, body).await,
        _ => Err(not_served()),
    }
}

impl Call<'_> {
    async fn get(&self, path: &[&str]) -> Result<Value, HttpFault> {
        let object = match *path {
            ["whoami"] => json!({"name": self.user, "tags": []}),
            ["health", "checks", ref check @ ..] => health::check(self, check).await?,
            ["aliveness-test", _] => health::aliveness(self, "alarms").await?,
            ["healthchecks", "node"] => health::aliveness(self, "local-alarms").await?,
            ["feature-flags"] => return Ok(health::feature_flags()),
            ["vhosts", host] => hosts::one(self, host).await?,
            ["vhost-limits"] | ["vhost-limits", _] => return Ok(json!([])),
            ["queues", host, name] => queues::one(self, host, name).await?,
            ["exchanges", host, name] => exchanges::one(self, host, name).await?,
            _ => return self.list(path).await,
        };
        Ok(listing::columns(self.target, object))
    }

    /// Answers a request whose work grows with the cluster.
    async fn list(&self, path: &[&str]) -> Result<Value, HttpFault> {
        let _turn = self.turn().await?;
        match *path {
            ["overview"] => Ok(listing::columns(self.target, queues::overview(self).await?)),
            ["queues"] => queues::all(self, None).await,
            ["queues", host] => queues::all(self, Some(host)).await,
            ["queues", host, name, "bindings"] => exchanges::of_queue(self, host, name).await,
            ["exchanges"] => exchanges::all(self, None).await,
            ["exchanges", host] => exchanges::all(self, Some(host)).await,
            ["exchanges", host, name, "bindings", "source"] => {
                exchanges::of_source(self, host, name).await
            }
            ["exchanges", host, name, "bindings", "destination"] => {
                exchanges::of_destination(self, host, name).await
            }
            ["vhosts"] => listing::of_objects(self.target, hosts::all(self).await?, "name").await,
            ["definitions"] => definitions::export(self, None).await,
            ["definitions", host] => definitions::export(self, Some(host)).await,
            [
                "bindings",
                host,
                "e",
                source,
                kind @ ("q" | "e"),
                name,
                ref key @ ..,
            ] => {
                let all = exchanges::between(self, host, source, kind, name).await?;
                match key {
                    [] => Ok(all.into()),
                    _ => exchanges::with_key(all, &key.join("/")),
                }
            }
            ["bindings"] => exchanges::bindings(self, None).await,
            ["bindings", host] => exchanges::bindings(self, Some(host)).await,
            [kind @ ("policies" | "operator-policies"), ref rest @ ..] => {
                crate::policies::get(self, kind, rest).await
            }
            ["consumers"] => consumers::all(self, None).await,
            ["consumers", host] => consumers::all(self, Some(host)).await,
            ["nodes"] => listing::of_objects(self.target, nodes::all(self).await?, "name").await,
            ["nodes", name] => Ok(listing::columns(self.target, nodes::one(self, name).await?)),
            ["connections"] => connections::all(self).await,
            ["connections", id] => connections::one(self, id).await,
            _ => Err(not_served()),
        }
    }

    /// Waits until this node takes another request whose work grows with the cluster.
    pub(crate) async fn turn(&self) -> Result<SemaphorePermit<'_>, HttpFault> {
        let turn = timeout(TURN_WITHIN, self.front.lists.acquire()).await;
        let text = "too many lists are asked for at the same time";
        let late = || Refusal::new(ErrorCode::Overloaded, text).into();
        turn.ok().and_then(Result::ok).ok_or_else(late)
    }

    /// The methods of AMQP in a virtual host.
    pub(crate) async fn management(&self, host: &str) -> Result<Management, HttpFault> {
        let login = HostLogin {
            caller: self.caller.clone(),
            user: self.user.clone(),
            virtual_host: host.to_owned(),
            namespace: self.namespace(host)?,
        };
        Ok(Management::open(self.cluster, self.link, self.settings, login).await?)
    }

    /// The namespace of a virtual host, as over AMQP.
    pub(crate) fn namespace(&self, host: &str) -> Result<String, HttpFault> {
        let text = "a virtual host has up to 255 bytes, and no control characters";
        let found = self.front.hosts.namespace(self.cluster, host, &self.home);
        found.ok_or_else(|| HttpFault::not_found(text))
    }

    /// The virtual host of an object: as the request has named it, if it has.
    pub(crate) fn host(&self, named: Option<&str>, address: &Address) -> String {
        let own = || {
            self.front
                .hosts
                .host(self.cluster, address.namespace(), &self.home)
        };
        named.map_or_else(own, str::to_owned)
    }

    /// The objects of a virtual host, or of all, that the caller may browse.
    pub(crate) async fn survey(
        &self,
        host: Option<&str>,
        kinds: List,
    ) -> Result<Vec<Address>, HttpFault> {
        let namespace = host.map(|host| self.namespace(host)).transpose()?;
        let list = List { namespace, ..kinds };
        Ok(self.cluster.survey(&self.caller, list).await?)
    }
}

/// Name and password of a Basic login; both are empty without one.
fn credentials(head: &Parts) -> Result<(String, Vec<u8>), HttpFault> {
    let Some(header) = head.headers.get(AUTHORIZATION) else {
        return Ok(Default::default());
    };
    let parse = || {
        let (scheme, encoded) = header.to_str().ok()?.split_once(' ')?;
        let encoded = (scheme.eq_ignore_ascii_case("basic")).then(|| encoded.trim())?;
        let mut name = STANDARD.decode(encoded).ok()?;
        let password = name.split_off(name.iter().position(|byte| *byte == b':')? + 1);
        name.pop();
        Some((String::from_utf8(name).ok()?, password))
    };
    let text = "Authorization must be Basic, with a name and a password";
    parse().ok_or_else(|| HttpFault::new(StatusCode::UNAUTHORIZED, text))
}

fn not_served() -> HttpFault {
    HttpFault::not_found(
        "below /api, Millrace serves overview, whoami, health/checks, aliveness-test, \
         feature-flags, vhosts, queues, exchanges, bindings, policies, operator-policies, \
         definitions, nodes, consumers and connections",
    )
}
