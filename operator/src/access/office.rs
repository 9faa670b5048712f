//! Asks the API server about rights and ServiceAccounts.

use std::collections::BTreeSet;
use std::time::Duration;

use k8s_openapi::api::authentication::v1::TokenReview;
use k8s_openapi::api::authorization::v1::{
    LocalSubjectAccessReview, ResourceAttributes, SubjectAccessReviewSpec,
};
use k8s_openapi::api::core::v1::ServiceAccount;
use kube::api::{ListParams, PostParams};
use kube::{Api, Client};

use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::brokers::{RightQuestion, Ruling};
use crate::scope::Scope;

/// Upper bound of questions that the API server is asked at the same time, for all clusters. The
/// operator must still be able to renew its Lease while thousands of clients connect.
const REVIEWS_MAX: usize = 16;
/// Time limit for the API server to decide a question, including repetitions. After that, a broker
/// has to ask again.
const LIMIT: Duration = Duration::from_secs(10);
/// Pause before the first repetition of a question. Each further pause is twice as long.
const REPEAT: Duration = Duration::from_millis(500);

/// Asks the API server about rights, for the brokers of all clusters.
pub(super) struct Office {
    scope: Scope,
    turns: Semaphore,
}

impl Office {
    pub(super) fn new(scope: Scope) -> Self {
        let turns = Semaphore::new(REVIEWS_MAX);
        Self { scope, turns }
    }

    /// The uids of the ServiceAccounts of a namespace, without those that are being deleted. `None`
    /// if the operator does not manage the namespace.
    ///
    /// # Errors
    /// If the API server does not answer within [`LIMIT`], or refuses.
    pub(super) async fn account_uids(
        &self,
        client: &Client,
        namespace: &str,
    ) -> Result<Option<BTreeSet<String>>, String> {
        if namespace.is_empty() || !self.scope.has(namespace) {
            return Ok(None);
        }
        let api: Api<ServiceAccount> = Api::namespaced(client.clone(), namespace);
        let listed = async {
            let _turn = self.turns.acquire().await;
            api.list_metadata(&ListParams::default()).await
        };
        let listed = timeout(LIMIT, listed).await;
        let listed = listed.map_err(|_| format!("no answer within {LIMIT:?}"))?;
        let accounts = listed.map_err(|error| crate::report(&error))?.items;
        let accounts = accounts.into_iter().map(|account| account.metadata);
        let staying = accounts.filter(|meta| meta.deletion_timestamp.is_none());
        Ok(Some(staying.filter_map(|meta| meta.uid).collect()))
    }

    /// True if the operator has cluster-wide rights, which a TokenReview needs.
    pub(super) const fn reviews_tokens(&self) -> bool {
        matches!(self.scope, Scope::All)
    }

    /// The user of a token that is valid for one of the audiences; empty for any other token.
    ///
    /// # Errors
    /// If the API server does not answer within [`LIMIT`].
    pub(super) async fn token_user(
        &self,
        client: &Client,
        token: &str,
        audiences: &[String],
    ) -> Result<String, String> {
        let asked = serde_json::json!({ "spec": { "token": token, "audiences": audiences } });
        let asked: TokenReview = serde_json::from_value(asked).map_err(|it| it.to_string())?;
        let api: Api<TokenReview> = Api::all(client.clone());
        let review = async {
            let _turn = self.turns.acquire().await;
            api.create(&PostParams::default(), &asked).await
        };
        let status = match timeout(LIMIT, review).await {
            Ok(Ok(review)) => review.status.unwrap_or_default(),
            // Without the right, trying again would not help the client.
            Ok(Err(kube::Error::Api(status))) if status.is_forbidden() => {
                tracing::warn!("the operator may not create tokenreviews");
                return Ok(String::new());
            }
            Ok(Err(error)) => return Err(crate::report(&error)),
            Err(_) => return Err(format!("no answer within {LIMIT:?}")),
        };
        // An authenticator that knows no audiences accepts tokens for the API server.
        let mut granted = status.audiences.iter().flatten();
        let is_valid =
            status.authenticated == Some(true) && granted.any(|it| audiences.contains(it));
        let user = status.user.filter(|_| is_valid);
        Ok(user.and_then(|user| user.username).unwrap_or_default())
    }

    /// Asks the API server to decide a question.
    ///
    /// # Errors
    /// The last error, if the API server does not decide within [`LIMIT`].
    pub(super) async fn decide(
        &self,
        client: &Client,
        question: &RightQuestion,
    ) -> Result<Ruling, String> {
        if !self.scope.has(&question.namespace) {
            // The operator has no Role in this namespace, so the API server would refuse to answer
            // it.
            let reason = "the operator does not manage this namespace".to_owned();
            return Ok(Ruling {
                question: question.clone(),
                is_allowed: false,
                reason,
            });
        }
        let end = Instant::now() + LIMIT;
        let mut error = format!("no answer within {LIMIT:?}");
        let mut pause = REPEAT;
        loop {
            let answer = async {
                let _turn = self.turns.acquire().await;
                review(client, question).await
            };
            match timeout_at(end, answer).await {
                Ok(Ok(ruling)) => return Ok(ruling),
                Ok(Err(refused)) => error = crate::report(&refused),
                Err(_) => return Err(error),
            }
            if Instant::now() + pause >= end {
                return Err(error);
            }
            sleep(pause).await;
            pause *= 2;
        }
    }
}

/// Asks all authorisers of the API server, in the namespace of the queue or topic.
async fn review(client: &Client, question: &RightQuestion) -> kube::Result<Ruling> {
    let reviews: Api<LocalSubjectAccessReview> =
        Api::namespaced(client.clone(), &question.namespace);
    let asked = request(question);
    let answer = reviews.create(&PostParams::default(), &asked).await?;
    let status = answer.status.unwrap_or_default();
    Ok(Ruling {
        question: question.clone(),
        is_allowed: status.allowed,
        reason: status.reason.unwrap_or_default(),
    })
}

fn request(question: &RightQuestion) -> LocalSubjectAccessReview {
    let some = |text: &str| (!text.is_empty()).then(|| text.to_owned());
    let mut review = LocalSubjectAccessReview {
        spec: SubjectAccessReviewSpec {
            user: some(&question.user),
            groups: Some(question.groups.clone()),
            resource_attributes: Some(ResourceAttributes {
                group: some(millrace_crds::GROUP),
                resource: some(&question.resource),
                subresource: some(question.subresource()),
                verb: some(&question.verb),
                namespace: some(&question.namespace),
                name: some(&question.name),
                ..ResourceAttributes::default()
            }),
            ..SubjectAccessReviewSpec::default()
        },
        ..LocalSubjectAccessReview::default()
    };
    review.metadata.namespace = some(&question.namespace);
    review
}
