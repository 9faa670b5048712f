//! The scenarios through Amazon SQS, with boto3 and its three attempts. It knows one address, as
//! that of a Service, with three brokers behind it.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;

use anyhow::Result;
use millrace_cluster_tests::python::Environment;
use millrace_test_kit::broker::Node;
use millrace_test_kit::fronts::{Connection, Front, Habits, Subprocess};
use millrace_test_kit::ledger::{Copies, Outcome};

millrace_test_kit::scenarios!(Sqs);
millrace_test_kit::bad_days!(super::Sqs);

pub(crate) struct Sqs;

impl Front for Sqs {
    type Driver = Subprocess;

    const HABITS: Habits = Habits {
        // Only FIFO queues have dedup ids.
        plain_copies: Copies::OneOrMore,
        ordered_copies: Copies::One,
        batches_keys: true,
        // A deletion with an outdated receipt handle succeeds without effect: always in a standard
        // queue, and in a FIFO queue if another consumer has deleted the message meanwhile.
        late_accept: Outcome::Unknown,
        unauthenticated: "InvalidClientTokenId",
        unauthorized: "AWS.SimpleQueueService.NonExistentQueue",
        over_quota: "RequestThrottled",
    };

    fn listen(node: &mut Node, address: SocketAddr) {
        node.set(["--sqs-listen", &address.to_string()]);
    }

    async fn connect(connection: &Connection) -> Result<Subprocess> {
        let url = format!("http://{}", connection.service);
        let mut driver = Command::new(Environment::Default.interpreter().await?);
        driver.arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("python/sqs_driver.py"));
        driver.arg(&url).env_clear().envs([
            ("AWS_ENDPOINT_URL_STS", url.as_str()),
            ("AWS_DEFAULT_REGION", "eu-west-1"),
            // The SDK must look for credentials neither in files nor at the machine's cloud.
            ("AWS_CONFIG_FILE", "/dev/null"),
            ("AWS_SHARED_CREDENTIALS_FILE", "/dev/null"),
            ("AWS_EC2_METADATA_DISABLED", "true"),
        ]);
        match &connection.token_file {
            Some(file) => driver
                .env("AWS_WEB_IDENTITY_TOKEN_FILE", file)
                .env("AWS_ROLE_ARN", "arn:aws:iam::000000000000:role/any"),
            None => driver.envs([
                ("AWS_ACCESS_KEY_ID", "any"),
                ("AWS_SECRET_ACCESS_KEY", "any"),
            ]),
        };
        Subprocess::start(driver)
    }
}
