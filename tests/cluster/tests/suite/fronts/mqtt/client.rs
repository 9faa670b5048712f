//! A real client of MQTT 5 in another process. It connects again by itself, as its library does.
//!
//! The program's arguments are `PORT CLIENT_ID EXPIRY_SECONDS [TOKEN_FILE]`, and its Receive
//! Maximum is 10. It answers each line of JSON with one:
//!
//! | `command` | other fields | answer |
//! |---|---|---|
//! | `connect` | | the reason code of CONNACK; it tries again after 0x88 and 0x89 |
//! | `publish` | `messages`, `qos` | a reason code for each message |
//! | `subscribe` | `filter`, `qos` | the reason code; it subscribes again in each new session |
//! | `take` | | the payloads that have arrived, after 200 ms at most |
//! | `acknowledge` | | `null`; it acknowledges all that was taken |
//!
//! A code of -1 means that no reply has come. With an expiry, messages are acknowledged on arrival.

use std::marker::PhantomData;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use anyhow::Result;
use millrace_test_kit::fronts::Subprocess;
use millrace_test_kit::wait::until;
use serde_json::{Value, json};

/// Stands for the reason code of a request without a reply.
pub(crate) const UNKNOWN: i32 = -1;
/// The lowest reason code of a failure.
pub(crate) const FAILURE: i32 = 0x80;
/// Time limit for one step, on a busy machine.
pub(crate) const LIMIT: Duration = Duration::from_secs(120);

/// A library for MQTT.
pub(crate) trait Library {
    /// False if the library acknowledges each message before its user can decide.
    const HOLDS_MESSAGES: bool = true;

    /// Installs the program if need be.
    async fn program() -> Result<Command>;
}

/// How long a session outlasts its connection.
#[derive(Clone, Copy)]
pub(crate) enum Session {
    Clean = 0,
    Lasting = 600,
}

pub(crate) struct Client<L> {
    program: Subprocess,
    /// The reason code of the first CONNACK.
    pub(crate) connack: i32,
    library: PhantomData<L>,
}

impl<L: Library> Client<L> {
    pub(crate) async fn connect(
        address: SocketAddr,
        session: Session,
        token_file: Option<&Path>,
    ) -> Result<Self> {
        static CLIENTS: AtomicU32 = AtomicU32::new(0);
        let id = format!("client-{}", CLIENTS.fetch_add(1, Ordering::Relaxed));
        let mut command = L::program().await?;
        command.args([address.port().to_string(), id, (session as u32).to_string()]);
        command.args(token_file);
        let mut program = Subprocess::start(command)?;
        Ok(Self {
            connack: program.ask(json!({"command": "connect"})).await?,
            program,
            library: PhantomData,
        })
    }

    /// Each message has `topic`, `body`, and user properties in the object `properties`.
    pub(crate) async fn publish(&mut self, messages: &[Value], qos: u8) -> Result<Vec<i32>> {
        let command = json!({"command": "publish", "messages": messages, "qos": qos});
        self.program.ask(command).await
    }

    /// Repeats the request until it has a reply.
    pub(crate) async fn subscribe(&mut self, filter: &str, qos: u8) -> Result<i32> {
        let command = json!({"command": "subscribe", "filter": filter, "qos": qos});
        until("a SUBACK", LIMIT, async || {
            let code: i32 = self.program.ask(command.clone()).await?;
            Ok((code != UNKNOWN).then_some(code))
        })
        .await
    }

    pub(crate) async fn take(&mut self) -> Result<Vec<String>> {
        self.program.ask(json!({"command": "take"})).await
    }

    pub(crate) async fn acknowledge(&mut self) -> Result<()> {
        self.program.ask(json!({"command": "acknowledge"})).await
    }
}
