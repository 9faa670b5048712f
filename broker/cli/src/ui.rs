//! `millrace ui`: opens the web page in a browser, logged in, and renews that login while it runs.
//! The token goes to the broker only; the browser gets a code that works once.

mod site;

use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;

use serde_json::Value;

use crate::connection::Connection;
use crate::exit::Failure;
use crate::interrupt::Interrupts;
use crate::output::TableOrJson;
use crate::tell;
use site::PageUrl;

/// Interval of the renewals. A broker that has restarted learns the newest token within this time.
const RENEW_EVERY: Duration = Duration::from_secs(20);

/// Options of `millrace ui`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Address of the web UI, such as that of an Ingress [default: the one that the broker tells]
    #[arg(long, value_name = "URL", value_parser = PageUrl::parse)]
    url: Option<PageUrl>,
    /// Only print the link. Otherwise the program in $BROWSER opens it, or the desktop's browser
    #[arg(long)]
    no_browser: bool,
    /// End at once. The login is not renewed, and ends with its token, after 12 hours at most
    #[arg(long)]
    once: bool,
    #[command(flatten)]
    pub(crate) connection: Connection,
    #[command(flatten)]
    format: TableOrJson,
    /// URL of a port that this process forwards, and so has to keep running for.
    #[arg(skip)]
    pub(crate) forwarded: Option<String>,
}

impl Args {
    pub(crate) const fn has_url(&self) -> bool {
        self.url.is_some()
    }
}

/// Runs `millrace ui`.
pub(crate) async fn run(args: Args) -> Result<(), Failure> {
    let url = find(&args).await?;
    let mut interrupts = Interrupts::listen()?;
    let login = url.post_login(&args.connection, String::new()).await?;
    let link = match login["code"].as_str() {
        Some(code) => format!("{url}login?code={code}"),
        None => url.to_string(),
    };
    let json = serde_json::json!({"url": link, "user": login["user"]});
    args.format.print(&json, &link)?;
    if let Some(user) = login["user"].as_str() {
        tell::line(format_args!(
            "the link logs one browser in as {user}, within five minutes"
        ));
    }
    if login["readOnly"] == true {
        tell::line("permissions are not enforced, so the web UI only reads; see docs/page.md");
    }
    if !args.no_browser {
        open_browser(&link);
    }
    let session = login["session"].as_str();
    if args.once || (session.is_none() && args.forwarded.is_none()) {
        return Ok(());
    }
    tell::line("keep this command running while you use the web UI; Ctrl-C ends it");
    tokio::select! {
        () = interrupts.next() => {}
        () = renew(&url, &args.connection, session) => tell::line("the browser has logged out"),
    }
    Ok(())
}

async fn find(args: &Args) -> Result<PageUrl, Failure> {
    if let Some(url) = &args.url {
        return Ok(url.clone());
    }
    if let Some(url) = &args.forwarded {
        if args.once {
            return Err(Failure::usage(
                "--once needs --url here: the forwarded port ends with this command",
            ));
        }
        return PageUrl::parse(url).map_err(Failure::usage);
    }
    let client = args.connection.client()?;
    let address = client.listener_address("ui").await;
    let failed = |error| Failure::call("cannot ask for the web UI", client.url(), &error);
    let Some(address) = address.map_err(failed)? else {
        return Err(Failure::not_found(format_args!(
            "{} tells of no web UI: start the broker with --ui-listen 127.0.0.1:7074, or name \
             the web UI with --url if it listens on all interfaces",
            client.url()
        )));
    };
    let server = client.url().split(',').next().unwrap_or_default();
    PageUrl::told(server, &address).map_err(Failure::usage)
}

/// Resolves when the browser has logged out. A failure is told once, and renewals go on.
async fn renew(url: &PageUrl, connection: &Connection, session: Option<&str>) {
    let Some(session) = session else {
        return std::future::pending().await;
    };
    let mut is_failing = false;
    loop {
        tokio::time::sleep(RENEW_EVERY).await;
        let form = format!("session={session}");
        match url.post_login(connection, form).await {
            Ok(reply) if reply["loggedOut"] == Value::Bool(true) => return,
            Ok(_) => is_failing = false,
            Err(failure) if !is_failing => {
                tell::line(format_args!("{failure}; trying again"));
                is_failing = true;
            }
            Err(_) => {}
        }
    }
}

fn open_browser(link: &str) {
    let set = |name: &str| std::env::var_os(name).filter(|value| !value.is_empty());
    let program = match set("BROWSER") {
        Some(program) => PathBuf::from(program),
        None if cfg!(target_os = "macos") => PathBuf::from("open"),
        None if set("DISPLAY").or(set("WAYLAND_DISPLAY")).is_some() => PathBuf::from("xdg-open"),
        // A browser for terminals would use the code up unseen.
        None => return tell::line("open the link in a browser"),
    };
    let mut command = Command::new(&program);
    command.arg(link).stdin(Stdio::null());
    // In a group of its own, the browser survives Ctrl-C.
    std::os::unix::process::CommandExt::process_group(&mut command, 0);
    match command.stdout(Stdio::null()).stderr(Stdio::null()).spawn() {
        Ok(mut child) => drop(std::thread::spawn(move || child.wait())),
        Err(error) => tell::line(format_args!(
            "cannot start {}: {error}; open the link in a browser",
            program.display()
        )),
    }
}
