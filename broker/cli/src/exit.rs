//! The failure of a command: an error text for people, and an exit code for scripts.

use std::fmt::{self, Display, Formatter};
use std::io;
use std::process::ExitCode;

use millrace_client::{Code, Error};

use crate::{tell, terminal};

/// Text at the end of `--help` of every command that calls a server, because scripts depend on the
/// exit codes.
pub const EXIT_CODES: &str = "\
Exit codes:
  0  success
  1  a message was refused or not settled, a command of --exec failed, or a node cannot be stopped
  2  wrong usage
  3  the server cannot be reached
  4  no such queue, topic, partition, node, session or retained message
  5  --wait ran out before the count was reached or the node could be stopped, a request got no
     reply, or a search reached --max-time";

/// A message was refused or not settled, a document is invalid, or a node cannot be stopped.
const REFUSED: u8 = 1;
/// Wrong usage; clap uses the same code.
const USAGE: u8 = 2;
/// The server cannot be reached.
const UNREACHABLE: u8 = 3;
/// The queue, topic or partition does not exist.
const NOT_FOUND: u8 = 4;
/// The time of `--wait` ran out.
const IDLE: u8 = 5;

/// The command was interrupted a second time: 128 + SIGINT, as in shells.
const INTERRUPTED: u8 = 130;

/// Why a command failed.
#[derive(Debug)]
pub struct Failure {
    code: u8,
    /// Empty if the errors have been printed already.
    text: String,
}

impl Failure {
    /// The arguments are invalid, or contradict each other.
    pub fn usage(text: impl Display) -> Self {
        Self {
            code: USAGE,
            text: text.to_string(),
        }
    }

    /// The server, or the Kubernetes API server, cannot be reached.
    pub fn unreachable(text: impl Display) -> Self {
        Self {
            code: UNREACHABLE,
            text: text.to_string(),
        }
    }

    /// The object that the arguments name does not exist.
    pub fn not_found(text: impl Display) -> Self {
        Self {
            code: NOT_FOUND,
            text: text.to_string(),
        }
    }

    /// The server refused the request, or the operation failed.
    pub fn failed(text: impl Display) -> Self {
        Self {
            code: REFUSED,
            text: text.to_string(),
        }
    }

    /// Some messages or documents are invalid. Their errors have been printed already.
    pub const fn refused() -> Self {
        Self {
            code: REFUSED,
            text: String::new(),
        }
    }

    /// The time of `--wait` ran out before everything was done.
    pub fn idle(text: impl Display) -> Self {
        Self {
            code: IDLE,
            text: text.to_string(),
        }
    }

    /// The user interrupted the command before it was finished.
    pub fn interrupted(text: impl Display) -> Self {
        Self {
            code: INTERRUPTED,
            text: text.to_string(),
        }
    }

    /// An operation on this machine failed, such as reading a file. `doing` describes it.
    pub fn local(doing: &str, error: &io::Error) -> Self {
        Self {
            code: REFUSED,
            text: format!("{doing}: {error}"),
        }
    }

    /// A call failed. `doing` names the queue, topic or node that it was about.
    pub fn call(doing: impl Display, server: &str, error: &Error) -> Self {
        if error.is_unreachable() {
            let message = &error.message;
            let hint = connection_hint(server, message);
            return Self {
                code: UNREACHABLE,
                text: format!("{doing}: {server} cannot be reached: {message}{hint}"),
            };
        }
        if error.message.is_empty() {
            return Self {
                code: REFUSED,
                text: format!(
                    "{doing}: {server} says {}{}",
                    error.reason,
                    hint(error.code)
                ),
            };
        }
        let code = if error.is_not_found() {
            NOT_FOUND
        } else {
            REFUSED
        };
        let (doing, error) = (doing.to_string(), error.to_string());
        let error = terminal::inline(&error).into_owned();
        // Most errors of the server already name the object.
        let text = if error.contains(&doing) {
            error
        } else {
            format!("{doing}: {error}")
        };
        Self { code, text }
    }

    /// Whether the connection failed because of TLS, so that waiting does not help.
    pub(crate) fn is_about_tls(error: &Error) -> bool {
        let has = |word| error.message.contains(word);
        error.is_unreachable() && (has("TLS") || has("certificate"))
    }

    /// Prints the error, and returns the exit code.
    pub fn report(&self) -> ExitCode {
        if !self.text.is_empty() {
            tell::line(format_args!("error: {}", self.text));
        }
        ExitCode::from(self.code)
    }
}

/// What the user can change after a connection to `server` has failed with `message`, or nothing.
pub(crate) fn connection_hint(server: &str, message: &str) -> &'static str {
    // A port that requires TLS accepts the connection and closes it. The transport then reports one
    // of these texts, depending on whether it has sent the request.
    let was_closed = matches!(message, "transport error" | "operation was canceled");
    if message.contains("TLS authorities") {
        "; --tls-authorities FILE names them"
    } else if was_closed && server.contains("http://") {
        "; the connection was closed: if the port requires TLS, use https://"
    } else {
        ""
    }
}

/// The likely cause of an error without a text: another program, or another port of the broker, has
/// answered.
fn hint(code: Code) -> &'static str {
    match code {
        Code::Unimplemented | Code::Unauthenticated | Code::Unknown => {
            "; is this the right port? By default, messages take port 7070, commands on nodes and \
             shards 7071"
        }
        _ => "",
    }
}

impl Display for Failure {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn https_is_suggested_only_for_a_closed_connection_without_tls() {
        let refused = "nobody answers: Connection refused (os error 111)";
        for (server, message, is_suggested) in [
            ("http://broker", "transport error", true),
            ("http://broker", "operation was canceled", true),
            ("https://broker", "transport error", false),
            ("http://broker", refused, false),
        ] {
            let hint = connection_hint(server, message);
            assert_eq!(
                hint.contains("https://"),
                is_suggested,
                "{server}: {message}"
            );
        }
    }
}
