//! Options of commands that call a broker: its address, TLS and the control token.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::Args;
use millrace_client::{Client, ClientIdentity, ClientOptions, Control, Error};
use millrace_proto::v1::Node;

use crate::exit::Failure;

const SERVER_VARIABLE: &str = "MILLRACE_SERVER";
const SERVER_DEFAULT: &str = "http://127.0.0.1:7070";

/// Options for the port for clients, shared by all commands that need it.
#[derive(Debug, Default, Args)]
pub(crate) struct Connection {
    /// URL of the broker's client port; https:// for TLS. Several URLs, separated by commas, are
    /// tried in turn
    #[arg(
        long,
        value_name = "URL",
        env = SERVER_VARIABLE,
        default_value = SERVER_DEFAULT
    )]
    pub(crate) server: String,
    /// Connect to --server only, not to the other nodes of the cluster: needed when those cannot be
    /// reached from here, as through kubectl port-forward
    #[arg(long, env = "MILLRACE_NO_DIRECT", value_parser = clap::builder::FalseyValueParser::new())]
    pub(crate) no_direct: bool,
    /// With https://: PEM file with the certificates of the CAs that sign the server's
    /// certificate, or with a self-signed certificate itself [default: the CAs that this
    /// machine trusts]
    #[arg(long, value_name = "FILE", env = "MILLRACE_TLS_AUTHORITIES")]
    tls_authorities: Option<PathBuf>,
    /// With https://: PEM file with a certificate that proves who you are, if there is no token.
    /// Read again when it changes
    #[arg(
        long,
        value_name = "FILE",
        env = "MILLRACE_CLIENT_CERTIFICATE",
        requires = "client_key"
    )]
    client_certificate: Option<PathBuf>,
    /// PEM file with the private key of --client-certificate
    #[arg(
        long,
        value_name = "FILE",
        env = "MILLRACE_CLIENT_KEY",
        requires = "client_certificate"
    )]
    client_key: Option<PathBuf>,
    /// File with the token that proves who you are. Read again before new connections
    /// [default: /var/run/secrets/millrace.dev/token, if it exists]
    #[arg(long, value_name = "FILE", env = "MILLRACE_TOKEN_FILE")]
    token_file: Option<PathBuf>,
}

impl Connection {
    /// Connects to this URL only, and to no other node of the cluster.
    pub(crate) fn use_url(&mut self, url: String) {
        self.server = url;
        self.no_direct = true;
        // The URL is that of a forwarded port, without TLS.
        (self.client_certificate, self.client_key) = (None, None);
    }

    /// Uses a token unless the options name one.
    pub(crate) fn use_token_file(&mut self, file: Option<PathBuf>) {
        self.token_file = self.token_file.take().or(file);
    }

    /// True if the command line names another server than the environment or the default does.
    pub(crate) fn has_server_option(&self) -> bool {
        self.server
            != std::env::var(SERVER_VARIABLE)
                .as_deref()
                .unwrap_or(SERVER_DEFAULT)
    }

    /// A control port that is verified with the same authorities.
    pub(crate) fn control_port(&self, url: &str, token_file: Option<PathBuf>) -> ControlPort {
        ControlPort {
            control: url.to_owned(),
            control_token_file: token_file,
            tls_authorities: self.tls_authorities.clone(),
            token: None,
        }
    }

    /// Whether the options name a token.
    pub(crate) const fn has_token_file(&self) -> bool {
        self.token_file.is_some()
    }

    /// The token as its file has it now; `None` if there is no such file by option or default.
    pub(crate) fn token(&self) -> Result<Option<String>, Failure> {
        let usual = ClientOptions::new(&self.server).token_file;
        let Some(file) = self.token_file.clone().or(usual) else {
            return Ok(None);
        };
        let doing = format!("cannot read the token from {}", file.display());
        let text =
            std::fs::read_to_string(&file).map_err(|error| Failure::local(&doing, &error))?;
        Ok(Some(text.trim().to_owned()))
    }

    /// The authorities to trust, in PEM; `None` for those that this machine trusts.
    pub(crate) fn authorities(&self) -> Result<Option<Vec<u8>>, Failure> {
        authorities(self.tls_authorities.as_ref())
    }

    /// Environment variables with these options, for a `millrace` that this process starts. The
    /// options of that command take precedence.
    pub(crate) fn environment(&self) -> Vec<(&'static str, OsString)> {
        let mut variables = vec![(SERVER_VARIABLE, self.server.clone().into())];
        if self.no_direct {
            variables.push(("MILLRACE_NO_DIRECT", "true".into()));
        }
        let files = [
            ("MILLRACE_TLS_AUTHORITIES", &self.tls_authorities),
            ("MILLRACE_CLIENT_CERTIFICATE", &self.client_certificate),
            ("MILLRACE_CLIENT_KEY", &self.client_key),
            ("MILLRACE_TOKEN_FILE", &self.token_file),
        ];
        let files = files.into_iter();
        variables.extend(files.filter_map(|(name, file)| Some((name, file.clone()?.into()))));
        variables
    }

    /// Creates a client with these options.
    pub(crate) fn client(&self) -> Result<Client, Failure> {
        let identity = self.client_certificate.clone().zip(self.client_key.clone());
        let usual = ClientOptions::new(&self.server);
        let options = ClientOptions {
            tls_authorities: authorities(self.tls_authorities.as_ref())?,
            tls_identity: identity.map(|(certificate, key)| ClientIdentity { certificate, key }),
            token_file: self.token_file.clone().or(usual.token_file.clone()),
            direct: !self.no_direct,
            ..usual
        };
        let client = match &self.tls_authorities {
            Some(file) => Client::connect_trusting(options, file),
            None => Client::connect(options),
        };
        client.map_err(|error| {
            let is_tls = self.tls_authorities.is_none() && error.message.contains("TLS");
            let hint = match is_tls {
                true => "; --tls-authorities FILE names the CAs to trust",
                false => "",
            };
            Failure::usage(format_args!("{error}{hint}"))
        })
    }
}

/// Reads the certificates of the authorities that sign the server's certificate.
fn authorities(file: Option<&PathBuf>) -> Result<Option<Vec<u8>>, Failure> {
    let read = |file: &PathBuf| {
        std::fs::read(file).map_err(|error| {
            let doing = format!("cannot read CAs from {}", file.display());
            Failure::local(&doing, &error)
        })
    };
    file.map(read).transpose()
}

/// Options for the control port, shared by all commands that need it.
#[derive(Debug, Args)]
pub(crate) struct ControlPort {
    /// URL of the control port of any broker of the cluster; https:// for TLS
    #[arg(
        long,
        alias = "server",
        value_name = "URL",
        env = "MILLRACE_CONTROL",
        default_value = "http://127.0.0.1:7071"
    )]
    control: String,
    /// File with the control token. A broker whose control port is on loopback may need none
    #[arg(long, value_name = "FILE", env = "MILLRACE_CONTROL_TOKEN_FILE")]
    control_token_file: Option<PathBuf>,
    /// With https://: PEM file with the certificates of the CAs that sign the broker's
    /// certificate [default: the CAs that this machine trusts]
    #[arg(long, value_name = "FILE", env = "MILLRACE_TLS_AUTHORITIES")]
    tls_authorities: Option<PathBuf>,
    #[arg(skip)]
    token: Option<String>,
}

impl ControlPort {
    /// Connects to this URL, with this token.
    pub(crate) fn use_url(&mut self, url: String, token: String) {
        self.control = url;
        self.token = Some(token);
    }

    /// Creates a client of the control port.
    pub(crate) fn open(&self) -> Result<Control, Failure> {
        let read = |file: &PathBuf| {
            std::fs::read_to_string(file).map_err(|error| {
                let doing = format!("cannot read the control token from {}", file.display());
                Failure::local(&doing, &error)
            })
        };
        let token = match (&self.token, &self.control_token_file) {
            (Some(token), _) => token.clone(),
            (None, Some(file)) => read(file)?,
            (None, None) => String::new(),
        };
        let options = ClientOptions {
            tls_authorities: authorities(self.tls_authorities.as_ref())?,
            ..ClientOptions::new(&self.control)
        };
        Control::connect(options, &token).map_err(Failure::usage)
    }

    /// Converts the error of a failed call.
    pub(crate) fn failed(&self, doing: &str, error: &Error) -> Failure {
        Failure::call(doing, &self.control, error)
    }

    /// Finds the id of a node. `name` is the id, its first digits, or the host of the node.
    pub(crate) async fn node(&self, control: &Control, name: &str) -> Result<String, Failure> {
        let all = control.nodes().await;
        let all = all.map_err(|error| self.failed("cannot list nodes", &error))?;
        pick(&all.nodes, name)
    }
}

impl ControlPort {
    /// The id of the node behind the control port, if `name` is one of its names. Works while the
    /// node has no catalogue.
    pub(crate) async fn own_node(&self, control: &Control, name: &str) -> Result<String, Failure> {
        let answered = control.identify().await;
        let own = answered.map_err(|error| self.failed("cannot ask for the node's id", &error))?;
        let node = Node {
            node_id: format!("{:016x}", own.node_id),
            peer_address: own.peer_address,
            ..Node::default()
        };
        let node_id = node.node_id.clone();
        pick(&[node], name).map_err(|_| {
            Failure::usage(format!(
                "{} is the control port of node {node_id}, not of {name:?}",
                self.control
            ))
        })
    }
}

/// Finds the only node that `name` matches.
fn pick(nodes: &[Node], name: &str) -> Result<String, Failure> {
    let digits = name.to_ascii_lowercase();
    let fits = |node: &&Node| node.node_id.starts_with(&digits) || is_host(node, name);
    let mut fits = nodes.iter().filter(fits);
    match (fits.next(), fits.next()) {
        (Some(node), None) if !digits.is_empty() => Ok(node.node_id.clone()),
        (Some(_), _) => Err(Failure::usage(format!(
            "{name:?} matches several nodes; `nodes` lists them"
        ))),
        (None, _) => Err(Failure::usage(format!(
            "no node has an id that begins with {name:?} or the host {name:?}; `nodes` lists them"
        ))),
    }
}

/// Whether `name` is the host in the node's address, or the first label of that host.
fn is_host(node: &Node, name: &str) -> bool {
    let address = node.peer_address.rsplit("://").next().unwrap_or_default();
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    let rest = host.strip_prefix(name);
    rest.is_some_and(|rest| rest.is_empty() || (is_label(name) && rest.starts_with('.')))
}

/// Whether a text can be the first label of a host name; in an IP address, a single number is not
/// enough.
fn is_label(name: &str) -> bool {
    !name.is_empty() && name.parse::<u8>().is_err()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nodes() -> Vec<Node> {
        let node = |(id, peer): (&str, &str)| Node {
            node_id: id.to_owned(),
            peer_address: peer.to_owned(),
            ..Node::default()
        };
        let hosts = ["main-0.main-nodes.shop:7073", "127.0.0.1:7073"];
        let others = ["main-10.main-nodes.shop:7073"];
        let hosts = hosts.into_iter().chain(others);
        ["00aa", "00ab", "01aa"]
            .into_iter()
            .zip(hosts)
            .map(node)
            .collect()
    }

    #[test]
    fn a_node_is_named_by_digits_that_tell_it_from_the_others() {
        assert_eq!(pick(&nodes(), "01").unwrap(), "01aa");
        assert_eq!(pick(&nodes(), "00AB").unwrap(), "00ab");
        for wrong in ["", "00", "02"] {
            assert!(pick(&nodes(), wrong).is_err(), "{wrong:?} was taken");
        }
    }

    #[test]
    fn a_node_is_named_by_its_host() {
        assert_eq!(pick(&nodes(), "main-0").unwrap(), "00aa");
        assert_eq!(pick(&nodes(), "main-10").unwrap(), "01aa");
        assert_eq!(pick(&nodes(), "main-0.main-nodes.shop").unwrap(), "00aa");
        assert_eq!(pick(&nodes(), "127.0.0.1").unwrap(), "00ab");
        for wrong in ["main", "main-1", "127"] {
            assert!(pick(&nodes(), wrong).is_err(), "{wrong:?} was taken");
        }
    }
}
