//! The scenarios through AMQP 0-9-1, with pika. It knows one address, as that of a Service, with
//! three brokers behind it.

use std::net::SocketAddr;

use anyhow::Result;
use millrace_test_kit::broker::Node;
use millrace_test_kit::fronts::{Connection, Front, Habits, Subprocess};
use millrace_test_kit::ledger::{Copies, Outcome};

use crate::amqp::pika;

millrace_test_kit::scenarios!(Amqp);
millrace_test_kit::bad_days!(super::Amqp);

pub(crate) struct Amqp;

impl Front for Amqp {
    type Driver = Subprocess;

    const HABITS: Habits = Habits {
        // The driver sends the header `x-dedup-id`.
        plain_copies: Copies::One,
        ordered_copies: Copies::One,
        batches_keys: false,
        // An ack for a message that has gone back to its queue has no effect, and no error.
        late_accept: Outcome::Unknown,
        unauthenticated: "LOGIN_REFUSED",
        unauthorized: "ACCESS_REFUSED",
        over_quota: "NACK",
    };

    fn listen(node: &mut Node, address: SocketAddr) {
        node.set(["--amqp-listen", &address.to_string()]);
        node.set(["--amqp-tls", "optional"]);
    }

    async fn connect(connection: &Connection) -> Result<Subprocess> {
        let mut driver = pika("amqp_driver.py", &[connection.service]).await?;
        driver.args(&connection.token_file);
        Subprocess::start(driver)
    }
}
