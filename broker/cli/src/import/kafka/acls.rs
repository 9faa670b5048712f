//! Turns Kafka's ACLs into permissions, which only allow. So an ALLOW that anything narrows is left
//! out as a whole.

use std::collections::{BTreeMap, BTreeSet};

use kafka_protocol::messages::describe_acls_response::DescribeAclsResource;
use millrace_crds::GROUP;
use serde_json::{Value, json};

use crate::import::findings::Findings;
use crate::import::names::label;
use crate::import::users::{bound_role, set_home};

/// Kafka's names for the numbers of the protocol, from 2 on.
const RESOURCES: &str = "Topic Group Cluster TransactionalId DelegationToken User";
const OPERATIONS: &str = "All Read Write Create Delete Alter Describe ClusterAction \
                          DescribeConfigs AlterConfigs IdempotentWrite";
const ALLOW: i8 = 3;
const PREFIXED: i8 = 4;
/// The verb `declare` on a topic allows each of these.
const CHANGES: [&str; 4] = ["Create", "Delete", "Alter", "AlterConfigs"];
const WIDER: &str = "each verb also shows a topic's settings; `browse` on a group also shows the \
                     transaction of that name; * and prefixes also cover topics that are not from \
                     Kafka. super.users and allow.everyone.if.no.acl.found are not carried";

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum AclNames {
    Exact(String),
    /// The empty prefix stands for all.
    Prefix(String),
}

#[derive(Clone, Debug)]
pub(super) struct AclRule {
    allows: bool,
    principal: String,
    host: String,
    operation: &'static str,
    resource: &'static str,
    names: AclNames,
}

/// For each user, the verbs on some `topics` or `groups`.
type GrantsByUser = BTreeMap<String, BTreeMap<(&'static str, AclNames), BTreeSet<&'static str>>>;

/// What Kafka has now. A Role has no prefixes, so it lists these.
pub(super) struct KnownNames<'a> {
    pub(super) topics: Vec<&'a str>,
    pub(super) groups: Vec<&'a str>,
}

impl AclNames {
    fn covers(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Prefix(start), Self::Prefix(it) | Self::Exact(it)) => it.starts_with(start),
            (Self::Exact(_), _) => self == other,
        }
    }
}

impl AclRule {
    pub(super) fn all(resource: &DescribeAclsResource) -> Vec<Self> {
        let word = |words: &'static str, code: i8| {
            let found = (2..).zip(words.split(' ')).find(|it| it.0 == code);
            found.map_or("Unknown", |it| it.1)
        };
        let names = match resource.resource_name.as_str() {
            name if resource.pattern_type == PREFIXED => AclNames::Prefix(name.to_owned()),
            "*" => AclNames::Prefix(String::new()),
            name => AclNames::Exact(name.to_owned()),
        };
        Vec::from_iter(resource.acls.iter().map(|it| Self {
            allows: it.permission_type == ALLOW,
            principal: it.principal.to_string(),
            host: it.host.to_string(),
            operation: word(OPERATIONS, it.operation),
            resource: word(RESOURCES, resource.resource_type),
            names: names.clone(),
        }))
    }

    fn subject(&self) -> String {
        let names = match &self.names {
            AclNames::Exact(name) => format!("{name:?}"),
            AclNames::Prefix(start) => format!("\"{start}*\""),
        };
        let (principal, operation, resource) = (&self.principal, self.operation, self.resource);
        format!("ALLOW {principal} {operation} on {resource} {names}")
    }

    /// `None` for everybody, and for the principals of other authorizers, such as groups.
    fn user(&self) -> Option<&str> {
        let user = self.principal.strip_prefix("User:");
        user.filter(|it| *it != "*")
    }

    /// Every verb describes, so a DENY of that narrows every ALLOW.
    fn narrows(&self, allow: &Self) -> bool {
        let operations = [
            "All",
            "Describe",
            "DescribeConfigs",
            "Unknown",
            allow.operation,
        ];
        !self.allows
            && self.resource == allow.resource
            && (self.user().is_none() || self.principal == allow.principal)
            && (allow.operation == "All" || operations.contains(&self.operation))
            && (self.names.covers(&allow.names) || allow.names.covers(&self.names))
    }

    /// `whole` has all rules that nothing narrows.
    fn verbs(&self, whole: &[&Self]) -> Result<&'static [&'static str], &'static str> {
        let has = |operation: &str| {
            whole.iter().any(|it| {
                (it.resource, &it.principal) == (self.resource, &self.principal)
                    && (it.operation == operation || it.operation == "All")
                    && it.names.covers(&self.names)
            })
        };
        let may_declare = || CHANGES.into_iter().all(has);
        Ok(match (self.resource, self.operation) {
            ("Topic", "All") => &["browse", "consume", "declare", "publish"],
            ("Group", "All") => &["browse", "consume", "declare"],
            ("Topic" | "Group", "Read") => &["browse", "consume"],
            ("Topic", "Write") | ("TransactionalId", "Write" | "All") => &["publish"],
            ("Group", "Describe") => &["browse"],
            ("Group", "Delete") => &["declare"],
            ("Topic", it) if CHANGES.contains(&it) => match may_declare() {
                true => &["declare"],
                false => return Err("`declare` needs Create, Delete, Alter and AlterConfigs"),
            },
            ("Topic" | "TransactionalId", "Describe" | "DescribeConfigs") => {
                match has("Read") || has("Write") || may_declare() {
                    true => &[],
                    false => return Err("no verb only describes; `browse` also reads records"),
                }
            }
            ("Cluster", "IdempotentWrite") => &[],
            _ => return Err("it has no counterpart"),
        })
    }
}

pub(super) fn grants(rules: &[AclRule], findings: &mut Findings) -> GrantsByUser {
    let mut whole = Vec::new();
    for rule in rules.iter().filter(|it| it.allows) {
        let (AclNames::Exact(name) | AclNames::Prefix(name)) = &rule.names;
        let why = match rule.user() {
            None | Some("ANONYMOUS") => "a permission needs a user with a name".to_owned(),
            Some(user) if user.starts_with("system:") => "this name is reserved".to_owned(),
            _ if rule.resource == "Topic" && name.contains('/') => {
                "no topic has such a name".to_owned()
            }
            _ if rule.host != "*" => format!("it holds only for the host {}", rule.host),
            _ if rules.iter().any(|it| it.narrows(rule)) => "a DENY narrows it".to_owned(),
            Some(_) => {
                whole.push(rule);
                continue;
            }
        };
        findings.lose(&rule.subject(), why);
    }
    let mut grants = GrantsByUser::new();
    for rule in &whole {
        match rule.verbs(&whole) {
            Err(why) => findings.lose(&rule.subject(), why),
            Ok([]) => {}
            Ok(verbs) => {
                // The permission for a transactional id is `publish` on the group of its name.
                let resource = if rule.resource == "Topic" {
                    "topics"
                } else {
                    "groups"
                };
                let of_user = grants.entry(rule.user().unwrap_or_default().to_owned());
                let granted = of_user.or_default().entry((resource, rule.names.clone()));
                granted.or_default().extend(verbs);
            }
        }
    }
    findings.note("wider than in Kafka", WIDER);
    grants
}

/// A file for `serve --auth`, in which each user has a file with its password.
pub(super) fn access_file(
    grants: &GrantsByUser,
    namespace: &str,
    findings: &mut Findings,
) -> Value {
    let (mut users, mut rights) = (Vec::new(), Vec::new());
    for (user, grants) in grants {
        let (subject, file) = (format!("user {user:?}"), format!("{}.token", label(user)));
        findings.note(&subject, format!("write its password to {file}"));
        if user.contains("CN=") {
            let why = "a certificate is the user tls:NAME with its CN alone; rename it in `rights` \
                       and `homeNamespaces`";
            findings.lose(&subject, why);
        }
        users.push(json!({"name": user, "tokenFile": file}));
        for ((resource, names), verbs) in grants.iter().rev() {
            let (name, star) = match names {
                AclNames::Exact(name) => (name, ""),
                AclNames::Prefix(start) => (start, "*"),
            };
            if name.contains('*') {
                let why = format!("a permission to {name:?} would cover other names, too");
                findings.lose(&subject, why);
                continue;
            }
            let field = if *resource == "topics" {
                "topics"
            } else {
                "consumerGroups"
            };
            let pattern = format!("{namespace}/{name}{star}");
            rights.push(json!({"users": [user], "verbs": verbs, field: [pattern]}));
        }
    }
    let mut file = json!({"users": users, "rights": rights});
    let names = Vec::from_iter(grants.keys().map(String::as_str));
    set_home(&mut file, namespace, &names);
    file
}

/// A ServiceAccount for each user, and a Role with its binding.
pub(super) fn rbac(
    grants: &GrantsByUser,
    namespace: &str,
    known: &KnownNames<'_>,
    findings: &mut Findings,
) -> Vec<Value> {
    let text = "a ServiceAccount may use all of its namespace, unless the BrokerCluster has \
                auth.sameNamespace: Deny";
    findings.note("wider than in Kafka", text);
    let mut documents = Vec::new();
    for (user, grants) in grants {
        let (subject, mut rules) = (format!("user {user:?}"), Vec::new());
        let account = json!({"name": label(user), "namespace": namespace});
        let text = format!(
            "is the ServiceAccount {}: give it a token or access key",
            label(user)
        );
        findings.note(&subject, text);
        for ((resource, names), verbs) in grants {
            let (resources, known) = match *resource {
                "topics" => ("topics/messages", &known.topics),
                _ => ("groups/members", &known.groups),
            };
            let mut rule = json!({"apiGroups": [GROUP], "resources": [resources], "verbs": verbs});
            match names {
                AclNames::Exact(name) => rule["resourceNames"] = json!([name]),
                AclNames::Prefix(start) if start.is_empty() => {}
                AclNames::Prefix(start) => {
                    let names = Vec::from_iter(known.iter().filter(|it| it.starts_with(start)));
                    let why = format!("a Role has no prefix {start:?}, only today's {resource}");
                    findings.lose(&subject, why);
                    // An empty list would stand for all.
                    if names.is_empty() {
                        continue;
                    }
                    rule["resourceNames"] = json!(names);
                }
            }
            rules.push(rule);
        }
        documents.push(json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": account}));
        let name = format!("kafka-{}", label(user));
        documents.extend(bound_role(&name, namespace, &rules, &account));
    }
    documents
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reads rules of the form `+|- USER HOST OPERATION RESOURCE NAME[*]`, with commas between.
    fn granted(rules: &'static str) -> GrantsByUser {
        let rules = rules.split(", ").map(|rule| {
            let words = Vec::from_iter(rule.split(' '));
            let exact = AclNames::Exact(words[5].to_owned());
            let start = words[5].strip_suffix('*');
            AclRule {
                allows: words[0] == "+",
                principal: format!("User:{}", words[1]),
                host: words[2].to_owned(),
                operation: words[3],
                resource: words[4],
                names: start.map_or(exact, |it| AclNames::Prefix(it.to_owned())),
            }
        });
        grants(&Vec::from_iter(rules), &mut Findings::default())
    }

    #[test]
    fn an_allow_is_carried_only_if_its_verbs_allow_no_more() {
        for (rules, wanted) in [
            ("+ a * Read Topic t", "browse consume"),
            ("+ a * Write TransactionalId t*", "publish"),
            ("+ a 10.0.0.1 Read Topic t", ""),
            ("+ * * Read Topic t", ""),
            ("+ system:a * Read Topic t, + a * Read Topic other/t", ""),
            ("+ a * Describe Topic t", ""),
            ("+ a * Create Topic t, + a * Delete Topic t", ""),
            ("+ a * Write Topic t*, - a 10.0.0.1 Write Topic top", ""),
            ("+ a * Write Topic top, - * * Describe Topic t*", ""),
            ("+ a * All Topic *, - a * Delete Topic t", ""),
            ("+ a * Write Topic t*, - a * Read Topic t", "publish"),
            ("+ a * Write Topic t*, - b * All Topic *", "publish"),
            ("+ a * Write Topic top, - a * All Topic t", "publish"),
        ] {
            let grants = granted(rules);
            let verbs = grants.values().flat_map(BTreeMap::values).flatten();
            assert_eq!(Vec::from_iter(verbs.copied()).join(" "), wanted, "{rules}");
        }
    }

    #[test]
    fn users_are_at_home_in_the_namespace_of_their_permissions() {
        let grants = granted("+ a * Write Topic t, + b * Read Group g");
        let homes = |namespace| {
            let file = access_file(&grants, namespace, &mut Findings::default());
            file.get("homeNamespaces").cloned()
        };
        let home = json!({"namespace": "shop", "users": ["a", "b"]});
        assert_eq!(homes("shop"), Some(json!([home])));
        assert_eq!(homes("default"), None);
    }

    #[test]
    fn a_prefix_stays_in_an_access_file_and_becomes_todays_names_in_a_role() {
        let grants = granted("+ a * Write Topic t*, + a * Read Group x*y*");
        let findings = &mut Findings::default();
        let right = json!({"users": ["a"], "verbs": ["publish"], "topics": ["shop/t*"]});
        assert_eq!(
            access_file(&grants, "shop", findings)["rights"],
            json!([right])
        );

        let (topics, groups) = (vec!["other", "top"], vec!["top"]);
        let documents = rbac(&grants, "shop", &KnownNames { topics, groups }, findings);
        let rules = documents[1]["rules"].as_array().unwrap();
        let names = Vec::from_iter(rules.iter().map(|it| &it["resourceNames"]));
        assert_eq!(names, [&json!(["top"])]);
    }
}
