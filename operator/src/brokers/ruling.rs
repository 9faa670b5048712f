//! Questions of brokers about rights, and the decisions.

/// Whether a user may do something with the messages of a queue or topic, or with a consumer group.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct RightQuestion {
    /// Name of the user, such as `system:serviceaccount:shop:billing`.
    pub(crate) user: String,
    /// Groups that the user belongs to.
    pub(crate) groups: Vec<String>,
    /// One of [`RightQuestion::VERBS`].
    pub(crate) verb: String,
    /// One of [`RightQuestion::RESOURCES`].
    pub(crate) resource: String,
    /// Namespace of the queue or topic.
    pub(crate) namespace: String,
    /// Name of the queue or topic; empty for the whole namespace.
    pub(crate) name: String,
}

/// What a broker needs from the API server.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct BrokerNeeds {
    /// Questions about rights.
    pub(crate) questions: Vec<RightQuestion>,
    /// Whether a client has a token that was signed by an unknown key.
    pub(crate) misses_key: bool,
}

impl RightQuestion {
    /// The verbs: what a user can do.
    const VERBS: [&str; 5] = ["publish", "consume", "browse", "manage", "declare"];
    /// The resources: the kinds of objects that rights are about.
    const RESOURCES: [&str; 3] = ["queues", "topics", "groups"];

    /// The subresource in rules of RBAC. With it, the right to change a Queue in Kubernetes does
    /// not include the right to read its messages.
    pub(crate) fn subresource(&self) -> &'static str {
        match self.resource.as_str() {
            "groups" => "members",
            _ => "messages",
        }
    }

    /// False if a broker before 0.3.0 refuses the decision, and all others of the same call.
    pub(crate) fn suits_every_broker(&self) -> bool {
        self.verb != "declare" && self.resource != "groups"
    }

    /// Whether this operator passes the question on to the API server. Others are refused, so that
    /// a broker cannot explore any further rights in the Kubernetes cluster.
    pub(crate) fn is_known(&self) -> bool {
        Self::VERBS.contains(&self.verb.as_str())
            && Self::RESOURCES.contains(&self.resource.as_str())
            && !self.namespace.is_empty()
    }
}

/// The decision on a question.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Ruling {
    /// The question as the broker asked it.
    pub(crate) question: RightQuestion,
    /// Whether the user has the right.
    pub(crate) is_allowed: bool,
    /// The API server's explanation; may be empty.
    pub(crate) reason: String,
}
