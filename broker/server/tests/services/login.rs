//! Tests the login by name and password, through the small front.

use millrace_access::Moment;
use millrace_access::issuer::TestKey;
use millrace_cluster::{Caller, Login};
use millrace_types::ErrorCode;

use crate::access::{accepting, using};
use crate::elsewhere::QUEUE;
use crate::listeners::with_plain_lines;
use crate::other_protocol::Client;
use crate::support::*;

const USERS: &str = "
users:
- {name: ann, token: of-ann}
- {name: bob, accessKey: {id: BOB, secret: of-bob}}
- {name: eve, token: of-eve}
rights:
- {users: [ann, bob], verbs: [publish], queues: ['test/*']}
";
const WRONG: &str = "ERR UNAUTHENTICATED: the name or the password is wrong";

async fn node() -> Node {
    let node = Node::with(with_plain_lines).await;
    node.declare(vec![queue("orders")]).await;
    node
}

async fn ask(client: &mut Client, line: &str) -> String {
    client.say(line).await;
    client.hear().await
}

async fn publish(client: &mut Client) -> String {
    ask(client, &format!("PUB {QUEUE} a")).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_login_gives_the_rights_of_its_user_until_the_credential_is_gone() {
    let node = node().await;
    for (login, greeting, published) in [
        ("ann of-ann", "OK ann", "OK"),
        ("BOB of-bob", "OK bob", "OK"),
        ("eve of-eve", "OK eve", "ERR NO_SUCH_QUEUE"),
        ("ann of-eve", WRONG, "ERR UNAUTHENTICATED"),
        ("guest guest", WRONG, "ERR UNAUTHENTICATED"),
    ] {
        using(&node, USERS);
        let mut client = Client::of(&node).await;
        assert_eq!(ask(&mut client, &format!("LOGIN {login}")).await, greeting);
        let answer = publish(&mut client).await;
        assert!(answer.starts_with(published), "{login}: {answer}");

        using(&node, &USERS.replace("of-", "new-"));
        let answer = publish(&mut client).await;
        assert!(
            answer.starts_with("ERR UNAUTHENTICATED"),
            "{login}: {answer}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_control_token_is_a_password_for_any_name_until_it_is_replaced() {
    const CONTROL: &str = "OK system:millrace:control";
    let token = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(token.path(), "control").unwrap();
    let node = Node::with(|config| {
        with_plain_lines(config);
        config.control_token_file = Some(token.path().to_owned());
    })
    .await;
    using(&node, USERS);
    let mut client = Client::of(&node).await;
    assert_eq!(ask(&mut client, "LOGIN anything contro").await, WRONG);
    assert_eq!(ask(&mut client, "LOGIN control wrong").await, WRONG);
    assert_eq!(ask(&mut client, "LOGIN anything control").await, CONTROL);
    assert_eq!(ask(&mut client, "LOGIN ann control").await, CONTROL);

    std::fs::write(token.path(), "replacement").unwrap();

    // A token that does not match makes the node read the file at once.
    let mut client = Client::of(&node).await;
    assert_eq!(ask(&mut client, "LOGIN ann replacement").await, CONTROL);
    assert_eq!(ask(&mut client, "LOGIN ann control").await, WRONG);
}

#[tokio::test(flavor = "multi_thread")]
async fn anybody_logs_in_unless_rights_are_enforced() {
    let node = node().await;
    for mode in ["Open", "Audit"] {
        using(&node, &format!("mode: {mode}{USERS}"));
        let mut client = Client::of(&node).await;
        assert_eq!(ask(&mut client, "LOGIN guest guest").await, "OK anyone");
        assert_eq!(publish(&mut client).await, "OK");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_token_of_a_service_account_takes_any_name_and_its_end_ends_the_connection() {
    let node = Node::start().await;
    let key = TestKey::elliptic("a");
    let token = key.token("test", "worker", Moment::now().wall);
    using(&node, &accepting(&key, ""));
    let login = Login {
        name: "anything",
        password: token.as_bytes(),
        certificate: None,
    };
    let cluster = node.running().cluster();
    let mut client = cluster.login(Caller::anyone(), login).await.unwrap();
    assert_eq!(client.principal.unwrap().namespace(), Some("test"));

    using(&node, USERS);

    let refusal = within(client.lapse.ended()).await;
    assert_eq!(refusal.code, ErrorCode::Unauthenticated);
}
