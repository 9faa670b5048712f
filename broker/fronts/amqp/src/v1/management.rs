//! Serves RabbitMQ's HTTP over AMQP, by which its clients of AMQP 1.0 declare, bind and delete.
//! Each request has the effect of the same method of AMQP 0-9-1.

mod bindings;

use bytes::Bytes;
use millrace_types::{ErrorCode, percent_decoded};

use super::encoded::{Encoded, LIST, MAP, NULL, STRING, UINT, ULONG, Writer};
use super::message::{APPLICATION_PROPERTIES, Inbound, PROPERTIES, VALUE, headers};
use crate::arguments::kept_arguments;
use crate::client::Client;
use crate::fault::{Code, Fault};
use crate::message::{native_headers, table};
use crate::wire::{DeclareExchange, DeclareQueue, DeleteExchange, DeleteQueue, Table, Value};

pub(super) const ADDRESS: &str = "/management";
/// Values in the body of a request.
const VALUES_MAX: usize = 1024;
/// Room for three names of which each byte is escaped, and for the arguments of a binding.
const TARGET_BYTES_MAX: usize = 16 << 10;

/// The map in the body of a request.
#[derive(Clone, Copy, Debug)]
struct Form<'a>(Encoded<'a>);

/// The token with which a client renews its login, if this is such a request. The connection has to
/// accept it before [`respond`] confirms it.
pub(super) fn new_token(request: &Inbound) -> Option<Bytes> {
    let line = (request.properties().subject.text()?, request.to()?);
    let token = request.section(VALUE).bytes()?;
    (line == ("PUT", "/auth/tokens")).then(|| Bytes::copy_from_slice(token))
}

/// Executes a request, and returns the encoded response.
pub(super) async fn respond(client: &Client, request: &Inbound) -> Bytes {
    let mut body = Writer::default();
    let result = Box::pin(execute(client, request, &mut body)).await;
    if let Err(fault) = &result {
        fault.count(&client.link);
        body.string(fault.text());
    }
    let (status, body) = match (result, body.finish()) {
        (Ok(()), body) if body.is_empty() => ("204", Bytes::from_static(&[NULL])),
        (Ok(()), body) => ("200", body),
        (Err(fault), body) => (status(&fault), body),
    };
    let mut out = Writer::default();
    out.section(PROPERTIES).compound(LIST, |out| {
        (0..3).for_each(|_| out.null());
        // The subject, no reply-to, and the correlation id.
        out.string(status).null();
        out.copy(request.properties().id);
    });
    out.section(APPLICATION_PROPERTIES).compound(MAP, |out| {
        out.string("http:response").string("1.1");
    });
    out.section(VALUE).raw(&body);
    out.finish()
}

fn status(fault: &Fault) -> &'static str {
    match fault.code {
        _ if fault.reason() == Some(ErrorCode::DeclaredDifferently) => "409",
        Code::AccessRefused | Code::NotAllowed => "403",
        Code::NotFound => "404",
        Code::InternalError => "500",
        Code::ConnectionForced | Code::ResourceError => "503",
        _ => "400",
    }
}

/// Writes the body of the response, if it succeeds and has one.
async fn execute(client: &Client, request: &Inbound, out: &mut Writer) -> Result<(), Fault> {
    let method = request.properties().subject.text().unwrap_or_default();
    let target = request.to().unwrap_or_default();
    if method.len() + target.len() > TARGET_BYTES_MAX {
        let text = format!("the request's subject and `to` exceed {TARGET_BYTES_MAX} bytes");
        return Err(Fault::precondition(text));
    }
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    let segments: Vec<&str> = path.splitn(5, '/').collect();
    match (method, &segments[..]) {
        ("GET", ["", "queues", name]) => describe_queue(client, &decoded(name)?, out).await?,
        ("PUT", ["", "queues", name]) if !name.is_empty() => {
            let (name, _) = client.declare_queue(&queue(name, request)?).await?;
            describe_queue(client, &name, out).await?;
        }
        ("DELETE", ["", "queues", name]) => {
            let delete = DeleteQueue {
                name: decoded(name)?,
                if_unused: false,
                if_empty: false,
                no_wait: false,
            };
            let removed = client.delete_queue(&delete).await?;
            out.compound(MAP, |out| write_message_count(out, removed));
        }
        ("DELETE", ["", "queues", name, "messages"]) => {
            let removed = client.purge(&decoded(name)?).await?;
            out.compound(MAP, |out| write_message_count(out, removed));
        }
        ("PUT", ["", "exchanges", name]) => {
            client.declare_exchange(&exchange(name, request)?).await?;
        }
        ("DELETE", ["", "exchanges", name]) => {
            let delete = DeleteExchange {
                name: decoded(name)?,
                if_unused: false,
                no_wait: false,
            };
            client.delete_exchange(&delete).await?;
        }
        ("POST", ["", "bindings"]) => bindings::add(client, request).await?,
        ("GET", ["", "bindings"]) => bindings::list(client, query, out).await?,
        ("DELETE", ["", "bindings", binding]) => bindings::remove(client, binding).await?,
        _ if new_token(request).is_some() => {}
        _ => {
            let text = format!("the request '{method} {target}' is not supported by Millrace");
            return Err(Fault::new(Code::NotImplemented, text));
        }
    }
    Ok(())
}

fn queue(name: &str, request: &Inbound) -> Result<DeclareQueue, Fault> {
    let form = Form::of(request, &["durable", "exclusive", "auto_delete"])?;
    Ok(DeclareQueue {
        name: decoded(name)?,
        passive: false,
        durable: form.flag("durable")?.unwrap_or(true),
        exclusive: form.flag("exclusive")?.unwrap_or(false),
        auto_delete: form.flag("auto_delete")?.unwrap_or(false),
        no_wait: false,
        arguments: form.arguments()?,
    })
}

fn exchange(name: &str, request: &Inbound) -> Result<DeclareExchange, Fault> {
    let form = Form::of(request, &["type", "durable", "auto_delete", "internal"])?;
    Ok(DeclareExchange {
        name: decoded(name)?,
        kind: form.text("type")?.unwrap_or("direct").to_owned(),
        passive: false,
        durable: form.flag("durable")?.unwrap_or(true),
        auto_delete: form.flag("auto_delete")?.unwrap_or(false),
        internal: form.flag("internal")?.unwrap_or(false),
        no_wait: false,
        arguments: form.arguments()?,
    })
}

async fn describe_queue(client: &Client, name: &str, out: &mut Writer) -> Result<(), Fault> {
    let (queue, caller) = (client.find_queue(name).await?, client.caller());
    let counts = client.cluster.queue_counts(&caller, &queue.address).await;
    let counts = counts.map_err(|refusal| client.refused(&queue.address, &refusal))?;
    let mut arguments = kept_arguments(&queue).unwrap_or_default();
    let is_durable = arguments.remove("durable") != Some(Value::Bool(false));
    arguments.remove("auto_delete");
    let kind = arguments.get("x-queue-type").and_then(Value::text);
    out.compound(MAP, |out| {
        out.string("name").string(name);
        out.string("vhost").string(&client.terms.virtual_host);
        out.string("durable").boolean(is_durable);
        out.string("auto_delete").boolean(queue.spec.auto_delete);
        out.string("exclusive").boolean(queue.spec.owner.is_some());
        out.string("type").string(kind.unwrap_or("classic"));
        headers::write_map(out.string("arguments"), &native_headers(&arguments));
        write_message_count(out, counts.ready);
        out.string("consumer_count")
            .fixed(UINT, &counts.consumers.to_be_bytes());
        // Clients require these fields. Every node serves every queue, so they name none.
        out.string("leader").string("");
        out.string("replicas").array(STRING, |_| {});
    });
    Ok(())
}

fn write_message_count(out: &mut Writer, count: u64) {
    out.string("message_count")
        .fixed(ULONG, &count.to_be_bytes());
}

fn decoded(text: &str) -> Result<String, Fault> {
    let wrong = || Fault::precondition(format!("'{text}' is not percent-encoded UTF-8"));
    percent_decoded(text).ok_or_else(wrong)
}

impl<'a> Form<'a> {
    /// `known` are the fields that the request may have beside `arguments`.
    fn of(request: &'a Inbound, known: &[&str]) -> Result<Self, Fault> {
        let body = request.section(VALUE);
        body.check(VALUES_MAX)?;
        if body.kind() != MAP {
            return Err(Fault::precondition("the body of the request is not a map"));
        }
        let mut names = body.entries().map(|it| it.0.text().unwrap_or_default());
        match names.find(|name| *name != "arguments" && !known.contains(name)) {
            Some(name) => Err(Fault::precondition(format!("unknown field '{name:.64}'"))),
            None => Ok(Self(body)),
        }
    }

    fn field<T>(
        self,
        name: &str,
        read: impl FnOnce(Encoded<'a>) -> Option<T>,
    ) -> Result<Option<T>, Fault> {
        let wrong = || Fault::precondition(format!("the field '{name}' has a wrong type"));
        let value = Some(self.0.get(name)).filter(|it| it.code != NULL);
        value.map(|it| read(it).ok_or_else(wrong)).transpose()
    }

    fn flag(self, name: &str) -> Result<Option<bool>, Fault> {
        self.field(name, Encoded::boolean)
    }

    fn text(self, name: &str) -> Result<Option<&'a str>, Fault> {
        self.field(name, Encoded::text)
    }

    fn arguments(self) -> Result<Table, Fault> {
        let arguments = self.field("arguments", |map| {
            let all: Vec<_> = headers::native(map.entries()).collect();
            (map.kind() == MAP && all.len() == map.entries().count()).then(|| table(&all))
        });
        Ok(arguments?.unwrap_or_default())
    }
}
