//! All pages that read, and the files that they load.

use hyper::StatusCode;

use crate::reply::{Fault, Reply};
use crate::visit::Visit;

/// A file that is the same for all callers, and needs no login.
pub(crate) fn asset(name: &str) -> Option<Reply> {
    let style = include_str!("../assets/style.css");
    (name == "style.css").then(|| Reply::new("text/css; charset=utf-8", style))
}

/// The page or file with this name, which is the last segment of the path.
pub(crate) async fn get(visit: &Visit<'_>, name: &str) -> Reply {
    let missing = Fault::new(StatusCode::NOT_FOUND, "There is no such page.");
    asset(name).unwrap_or_else(|| missing.reply(Some(visit)))
}
