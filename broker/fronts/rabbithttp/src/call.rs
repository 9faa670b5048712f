//! Logs the client of a request in, and chooses what answers the request.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hyper::body::Incoming;
use hyper::header::AUTHORIZATION;
use hyper::http::request::Parts;
use hyper::{Method, StatusCode};
use millrace_cluster::{Caller, Cluster, List, Login, RetryPolicy};
use millrace_front::Link;
use millrace_types::{Address, ErrorCode, Refusal};
use serde_json::{Value, json};
use tokio::time::timeout;

use crate::fault::HttpFault;
use crate::server::HttpFront;
use crate::target::Target;
use crate::{connections, exchanges, health, listing, queues};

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
}

/// Returns `None` for a reply without content, and `null` if it has created something. `namespace`
/// is that of the listener.
pub(crate) async fn run(
    front: &HttpFront,
    link: &Link,
    namespace: &str,
    head: &Parts,
    body: Incoming,
) -> Result<Option<Value>, HttpFault> {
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
            .unwrap_or(namespace)
            .to_owned(),
    };
    if let Some(unread) = link.unread() {
        unread.ready().await?;
    }
    let path: Vec<&str> = target.segments.iter().map(String::as_str).collect();
    if let ["api", kind, host, ..] = path[..]
        && kind != "connections"
    {
        front.cluster.learn_host(&call.caller, host).await?;
    }
    match (&head.method, &path[..]) {
        (&Method::GET | &Method::HEAD, ["api", rest @ ..]) => call.get(rest).await.map(Some),
        (&Method::PUT, ["api", "policies", host, name]) => {
            let is_new = crate::policies::put(&call, host, name, body).await?;
            Ok(is_new.then_some(Value::Null))
        }
        (&Method::DELETE, ["api", "policies", host, name]) => {
            crate::policies::delete(&call, host, name)
                .await
                .map(|()| None)
        }
        (&Method::DELETE, ["api", "connections", id]) => {
            let reason = head.headers.get("x-reason").and_then(|it| it.to_str().ok());
            connections::close(&call, id, reason).await.map(|()| None)
        }
        // Every virtual host exists, and none has settings.
        (&Method::PUT, ["api", "vhosts", host]) if has_no_settings(head) => {
            call.namespace(host).map(|_| None)
        }
        (&Method::GET | &Method::HEAD, _) => Err(not_served()),
        _ => Err(HttpFault::new(
            StatusCode::METHOD_NOT_ALLOWED,
            "this API only sets policies and closes connections: declare over AMQP, or in YAML",
        )),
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
            ["vhosts", host] => self
                .namespace(host)
                .map(|it| json!({"name": host, "namespace": it}))?,
            ["queues", host, name] => queues::one(self, host, name).await?,
            ["exchanges", host, name] => exchanges::one(self, host, name).await?,
            _ => return self.list(path).await,
        };
        Ok(listing::columns(self.target, object))
    }

    /// Answers a request whose work grows with the cluster.
    async fn list(&self, path: &[&str]) -> Result<Value, HttpFault> {
        let Ok(Ok(_turn)) = timeout(TURN_WITHIN, self.front.lists.acquire()).await else {
            let text = "too many lists are asked for at the same time";
            return Err(Refusal::new(ErrorCode::Overloaded, text).into());
        };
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
            ["vhosts"] => exchanges::hosts(self).await,
            ["bindings"] => exchanges::bindings(self, None).await,
            ["bindings", host] => exchanges::bindings(self, Some(host)).await,
            [kind @ ("policies" | "operator-policies"), ref rest @ ..] => {
                crate::policies::get(self, kind, rest).await
            }
            ["connections"] => connections::all(self).await,
            ["connections", id] => connections::one(self, id).await,
            _ => Err(not_served()),
        }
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
        let encoded = Some(encoded.trim()).filter(|_| scheme.eq_ignore_ascii_case("basic"))?;
        let mut name = STANDARD.decode(encoded).ok()?;
        let password = name.split_off(name.iter().position(|byte| *byte == b':')? + 1);
        name.pop();
        Some((String::from_utf8(name).ok()?, password))
    };
    let text = "Authorization must be Basic, with a name and a password";
    parse().ok_or_else(|| HttpFault::new(StatusCode::UNAUTHORIZED, text))
}

/// True if the body is no longer than `{}`.
fn has_no_settings(head: &Parts) -> bool {
    let length = head.headers.get("content-length");
    !head.headers.contains_key("transfer-encoding")
        && length.is_none_or(|it| it == "0" || it == "2")
}

fn not_served() -> HttpFault {
    HttpFault::not_found(
        "below /api, Millrace serves overview, whoami, health/checks, aliveness-test, \
         feature-flags, vhosts, queues, exchanges, bindings, policies, operator-policies and \
         connections",
    )
}
