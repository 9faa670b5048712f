//! Waits for a server that is starting or restarting.

use std::fmt::Display;
use std::time::Duration;

use millrace_client::{Client, Code, Error};
use millrace_types::Address;
use tokio::time::{Instant, sleep};

use crate::exit::{Failure, connection_hint};
use crate::target::Target;
use crate::tell;

/// Pause between two attempts: short enough to notice soon that the server is back.
const PAUSE: Duration = Duration::from_millis(500);

/// Decides how long a command waits for its server. Prints a note, once, that it waits.
struct Patience<'a> {
    client: &'a Client,
    timeout: Duration,
    until: Instant,
    told: bool,
}

impl<'a> Patience<'a> {
    fn new(client: &'a Client, timeout: Duration) -> Self {
        Self {
            client,
            timeout,
            until: Instant::now() + timeout,
            told: false,
        }
    }

    /// Returns whether to call the server again, when it is time for that.
    async fn again(&mut self, error: &Error) -> bool {
        if !is_away(error) || Instant::now() + PAUSE >= self.until {
            return false;
        }
        if !self.told {
            self.told = true;
            let (server, reason, timeout) = (self.client.url(), &error.message, self.timeout);
            let hint = connection_hint(server, reason);
            tell::line(format_args!(
                "waiting up to {timeout:?} for {server}: {reason}{hint}"
            ));
        }
        sleep(PAUSE).await;
        true
    }
}

/// Waits up to `timeout` until the server answers, and checks that the queue or topic exists.
/// Returns its address, which can differ from the given one for dead letters: see
/// [`Target::dead_letters`].
pub(crate) async fn reach(
    client: &Client,
    target: &Target,
    timeout: Duration,
) -> Result<Address, Failure> {
    let address = target.address()?;
    let mut patience = Patience::new(client, timeout);
    loop {
        let error = match client.admin().describe(&address.to_string()).await {
            Ok(_) => return Ok(address),
            // The queue or topic exists, and the user may do something with it, but not look.
            Err(error) if error.code == Code::PermissionDenied => return Ok(address),
            Err(error) => error,
        };
        if error.is_not_found()
            && let Some(letters) = target.dead_letters()
            && is_there(client, &letters).await
        {
            return Ok(letters);
        }
        if !patience.again(&error).await {
            return Err(Failure::call(&address, client.url(), &error));
        }
    }
}

/// Whether a queue exists, also if the user may do something with it but not look.
async fn is_there(client: &Client, address: &Address) -> bool {
    let described = client.admin().describe(&address.to_string()).await;
    described.map_or_else(|error| error.code == Code::PermissionDenied, |_| true)
}

/// Like [`reach`], for commands whose users need no right to browse: brokers would log and count a
/// refusal for each run.
pub(crate) async fn find(
    client: &Client,
    target: &Target,
    timeout: Duration,
) -> Result<Address, Failure> {
    let address = target.address()?;
    let mut patience = Patience::new(client, timeout);
    loop {
        match client.admin().exists(&address.to_string()).await {
            Ok(true) => return Ok(address),
            Err(error) if is_away(&error) => {
                if !patience.again(&error).await {
                    return Err(Failure::call(&address, client.url(), &error));
                }
            }
            // `reach` says what is wrong, and knows dead-letter queues and older brokers.
            Ok(false) | Err(_) => return reach(client, target, timeout).await,
        }
    }
}

/// Makes a call that can be repeated, for up to `timeout` while the server is away. `doing` names
/// the call in an error.
pub(crate) async fn repeat<T, A>(
    client: &Client,
    doing: impl Display,
    timeout: Duration,
    call: impl Fn() -> A,
) -> Result<T, Failure>
where
    A: Future<Output = Result<T, Error>>,
{
    let mut patience = Patience::new(client, timeout);
    loop {
        let error = match call().await {
            Ok(answer) => return Ok(answer),
            Err(error) => error,
        };
        if !patience.again(&error).await {
            return Err(Failure::call(&doing, client.url(), &error));
        }
    }
}

/// Whether the call may succeed in a moment, without anybody doing anything.
fn is_away(error: &Error) -> bool {
    (error.is_unreachable() || error.is_retryable()) && !Failure::is_about_tls(error)
}
