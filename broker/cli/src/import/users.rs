//! Turns users and their permissions into Kubernetes' RBAC, or into an access file. A pattern
//! becomes the names of the file that it matches, and is never widened.

use millrace_crds::{DEFAULT_NAMESPACE, GROUP, NamePattern};
use millrace_types::rabbitmq::{BUILT_IN, STREAM_SUFFIX};
use serde_json::{Value, json};

use super::definitions::{Definitions, ExportedObject, Permission, host, is_set, named, text};
use super::findings::Findings;
use super::names::{Namespaces, label};

const RBAC_GROUP: &str = "rbac.authorization.k8s.io";
/// The usual patterns for all names.
const EVERYTHING: [&str; 6] = [".*", "^.*", ".*$", "^.*$", ".+", "^.+$"];
/// RabbitMQ checks the right to write to this name for the default exchange.
const DEFAULT_EXCHANGE: &str = "amq.default";
/// Upper bound for the users in one entry of `homeNamespaces`.
const HOME_USERS_MAX: usize = 256;

/// Verbs for some queues or topics of a namespace.
#[derive(Debug)]
struct Grant {
    verbs: &'static [&'static str],
    /// `queues` or `topics`.
    resource: &'static str,
    /// `None` stands for all.
    names: Option<Vec<String>>,
}

/// A ServiceAccount for each user, and a Role with its binding for each of its virtual hosts.
pub(super) fn rbac(
    definitions: &Definitions,
    namespaces: &Namespaces,
    findings: &mut Findings,
) -> Vec<Value> {
    let mut documents = Vec::new();
    for (user, permissions) in users(definitions, findings) {
        // For a ServiceAccount, the virtual host `/` is its own namespace.
        let root = permissions.iter().find(|it| it.vhost == "/");
        let home = namespaces.of(&root.unwrap_or(&permissions[0]).vhost);
        let account = json!({"name": label(user), "namespace": home});
        documents.push(json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": account}));
        let text = format!(
            "is the ServiceAccount {home}/{}. Its password is a hash: give it a token or an \
             access key. With sameNamespace: Allow it may do more than its Role says",
            label(user)
        );
        findings.note(&format!("user {user:?}"), text);
        for permission in permissions {
            let rule = |grant: Grant| {
                let resources = [format!("{}/messages", grant.resource)];
                let mut rule =
                    json!({"apiGroups": [GROUP], "resources": resources, "verbs": grant.verbs});
                if let Some(names) = grant.names {
                    rule["resourceNames"] = names.into();
                }
                rule
            };
            let grants = grants(definitions, permission, findings);
            let rules: Vec<Value> = grants.into_iter().map(rule).collect();
            let name = format!("rabbitmq-{}", label(user));
            let namespace = namespaces.of(&permission.vhost);
            documents.extend(bound_role(&name, namespace, &rules, &account));
        }
    }
    documents
}

/// A Role, and its binding to the ServiceAccount with the metadata `account`.
pub(super) fn bound_role(
    name: &str,
    namespace: &str,
    rules: &[Value],
    account: &Value,
) -> [Value; 2] {
    let version = format!("{RBAC_GROUP}/v1");
    let metadata = json!({"name": name, "namespace": namespace});
    let (user, home) = (&account["name"], &account["namespace"]);
    [
        json!({"apiVersion": version, "kind": "Role", "metadata": metadata, "rules": rules}),
        json!({
            "apiVersion": version,
            "kind": "RoleBinding",
            "metadata": metadata,
            "roleRef": {"apiGroup": RBAC_GROUP, "kind": "Role", "name": name},
            "subjects": [{"kind": "ServiceAccount", "name": user, "namespace": home}],
        }),
    ]
}

/// A file for `serve --auth`, in which each user has a file with its password.
pub(super) fn access_file(
    definitions: &Definitions,
    namespaces: &Namespaces,
    findings: &mut Findings,
) -> Value {
    let (mut accounts, mut rights, mut in_root) = (Vec::new(), Vec::new(), Vec::new());
    for (user, permissions) in users(definitions, findings) {
        let (subject, file) = (format!("user {user:?}"), format!("{}.token", label(user)));
        let text = format!("its password is a hash: write the password to the file {file}");
        findings.note(&subject, text);
        accounts.push(json!({"name": user, "tokenFile": file}));
        in_root.extend(permissions.iter().any(|it| it.vhost == "/").then_some(user));
        for permission in permissions {
            let namespace = namespaces.of(&permission.vhost);
            for grant in grants(definitions, permission, findings) {
                let names = grant.names.map_or(vec!["*".to_owned()], |names| {
                    let (wild, plain) = names.into_iter().partition(|it| it.contains('*'));
                    for name in wild {
                        let why = format!("a permission to {name:?} would cover other names, too");
                        findings.lose(&subject, why);
                    }
                    plain
                });
                let qualified = |name: &String| format!("{namespace}/{name}");
                let names: Vec<String> = names.iter().map(qualified).collect();
                if !names.is_empty() {
                    rights.push(
                        json!({"users": [user], "verbs": grant.verbs, grant.resource: names}),
                    );
                }
            }
        }
    }
    let mut file = json!({"users": accounts, "rights": rights});
    if !in_root.is_empty() {
        set_home(&mut file, namespaces.of("/"), &in_root);
    }
    file
}

/// Makes a namespace the one that these users of an access file mean when they name none.
pub(super) fn set_home(file: &mut Value, namespace: &str, users: &[&str]) {
    if namespace != DEFAULT_NAMESPACE {
        let entry = |users| json!({"namespace": namespace, "users": users});
        file["homeNamespaces"] = users.chunks(HOME_USERS_MAX).map(entry).collect();
    }
}

/// The users that have permissions, each with these. Reports what else users have.
fn users<'a>(
    definitions: &'a Definitions,
    findings: &mut Findings,
) -> Vec<(&'a str, &'a [Permission])> {
    for user in definitions.users.iter().filter(|it| it.name != "guest") {
        for (field, value) in [("tags", &user.tags), ("limits", &user.limits)] {
            if is_set(Some(value)) {
                let why = format!("{field} {value} have no counterpart");
                findings.lose(&format!("user {:?}", user.name), why);
            }
        }
    }
    let by_user = definitions.permissions.chunk_by(|a, b| a.user == b.user);
    let mut users: Vec<_> = by_user.map(|all| (&*all[0].user, all)).collect();
    if let Some(at) = users.iter().position(|it| it.0 == "guest") {
        users.remove(at);
        findings.note("user \"guest\"", "is RabbitMQ's default user, and left out");
    }
    users
}

fn is_stream(queue: &ExportedObject) -> bool {
    queue.kind.as_deref() == Some("stream") || text(&queue.arguments, "x-queue-type") == "stream"
}

fn grants(
    definitions: &Definitions,
    permission: &Permission,
    findings: &mut Findings,
) -> Vec<Grant> {
    let subject = named("permission of", &permission.user, &permission.vhost);
    let is_here = |it: &&ExportedObject| it.vhost == permission.vhost;
    let all = definitions.queues.iter().filter(is_here);
    let (streams, queues): (Vec<_>, Vec<_>) = all.partition(|it| is_stream(it));
    let exchanges = definitions.exchanges.iter().filter(is_here);
    let exchanges = exchanges
        .map(|it| &*it.name)
        .filter(|it| !it.starts_with("amq."));
    let exchanges: Vec<&str> = exchanges.chain(BUILT_IN).collect();
    let topic_of = |stream: &str| match exchanges.contains(&stream) {
        true => format!("{stream}{STREAM_SUFFIX}"),
        false => stream.to_owned(),
    };
    let queues: Vec<&str> = queues.into_iter().map(|it| &*it.name).collect();

    let mut grants = Vec::new();
    let rights: [(&str, &str, &'static [&'static str]); 3] = [
        ("configure", &permission.configure, &["declare"]),
        ("write", &permission.write, &["publish"]),
        ("read", &permission.read, &["consume", "browse"]),
    ];
    for (right, expression, verbs) in rights {
        if ["", "^$"].contains(&expression) {
            continue;
        }
        let Ok(pattern) = NamePattern::new(expression) else {
            findings.lose(&subject, format!("{right} {expression:?} cannot be read"));
            continue;
        };
        let is_all = EVERYTHING.contains(&expression);
        if !is_all {
            let text = format!("{right} {expression:?} covers only the names of this file");
            findings.note(&subject, text);
        }
        // The default exchange leads to every queue and stream.
        let reaches_all = right == "write" && pattern.matches(DEFAULT_EXCHANGE);
        let streams = streams
            .iter()
            .filter(|it| reaches_all || pattern.matches(&it.name));
        for (resource, names) in [("queues", &queues), ("topics", &exchanges)] {
            let matching = names.iter().copied().filter(|name| pattern.matches(name));
            let streams = streams.clone().filter(|_| resource == "topics");
            let matching = matching
                .map(str::to_owned)
                .chain(streams.map(|it| topic_of(&it.name)));
            let names = match (right, resource) {
                ("write", "queues") if reaches_all => None,
                // In RabbitMQ, the right to write to a queue only lets a user bind it.
                ("write", "queues") => continue,
                _ => (!is_all).then(|| matching.collect::<Vec<_>>()),
            };
            if names.as_ref().is_none_or(|names| !names.is_empty()) {
                grants.push(Grant {
                    verbs,
                    resource,
                    names,
                });
            }
        }
    }
    report_topic_permissions(definitions, permission, findings);
    grants
}

fn report_topic_permissions(
    definitions: &Definitions,
    permission: &Permission,
    findings: &mut Findings,
) {
    let (user, vhost) = (&permission.user, &permission.vhost);
    for limit in &definitions.topic_permissions {
        if text(limit, "user") == user && host(limit) == vhost {
            let exchange = text(limit, "exchange");
            let why =
                format!("its permissions to the exchange {exchange:?} hold for all routing keys");
            findings.lose(&named("topic permission of", user, vhost), why);
        }
    }
}
