//! Tells a broker which of the ServiceAccounts that its clients use were deleted, so that their
//! tokens end, and has the API server review the tokens for which it has no key.
//!
//! Promise: an account counts as deleted only by a list that the API server has answered.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use kube::Client;
use millrace_proto::v1::{AccountId, CheckAccountsRequest, ReviewTokensRequest, TokenVerdict};
use tokio::time::{Instant, sleep, sleep_until};

use super::desk::{PAUSE, TOKEN_KEPT, WAIT, control_token};
use super::office::Office;
use crate::brokers::{Brokers, Unanswered};
use crate::names::ClusterKey;

/// Shortest time between two calls to a broker. Accounts that are first used within it share a
/// list of their namespace.
const CALL_EVERY: Duration = Duration::from_millis(100);

/// Checks the accounts of one broker.
pub(super) struct AccountChecks {
    pub(super) key: ClusterKey,
    pub(super) at: IpAddr,
    pub(super) client: Client,
    pub(super) brokers: Arc<dyn Brokers>,
    pub(super) office: Arc<Office>,
}

impl AccountChecks {
    /// Never returns.
    pub(super) async fn run(self) {
        tokio::join!(self.check_accounts(), self.review_tokens());
    }

    async fn review_tokens(&self) {
        while self.office.reviews_tokens() {
            if let Err(error) = self.serve_reviews().await {
                let (cluster, at) = (&self.key, self.at);
                tracing::debug!(%cluster, %at, %error, "broker was not asked for its tokens");
                sleep(PAUSE).await;
            }
        }
    }

    /// Like `serve`, for tokens.
    async fn serve_reviews(&self) -> Result<(), Unanswered> {
        let token = control_token(&self.client, &self.key).await?;
        let until = Instant::now() + TOKEN_KEPT;
        let mut request = ReviewTokensRequest::default();
        loop {
            let began = Instant::now();
            let asked = self.brokers.review_tokens(self.at, &token, request, WAIT);
            let asked = asked.await?;
            if asked.tokens.is_empty() && began >= until {
                return Ok(());
            }
            let audiences = &asked.audiences;
            let reviews = asked.tokens.into_iter().map(|token| async move {
                let user = self
                    .office
                    .token_user(&self.client, &token, audiences)
                    .await;
                let user =
                    user.inspect_err(|error| tracing::info!(error, "token was not reviewed"));
                user.ok().map(|user| TokenVerdict { token, user })
            });
            let verdicts = join_all(reviews.collect::<Vec<_>>()).await;
            request = ReviewTokensRequest {
                verdicts: verdicts.into_iter().flatten().collect(),
                wait: None,
            };
            sleep_until(began + CALL_EVERY).await;
        }
    }

    async fn check_accounts(&self) {
        loop {
            if let Err(error) = self.serve().await {
                let (cluster, at) = (&self.key, self.at);
                tracing::debug!(%cluster, %at, %error, "broker was not asked for its accounts");
                sleep(PAUSE).await;
            }
        }
    }

    /// Answers the broker until the control token has to be read again.
    async fn serve(&self) -> Result<(), Unanswered> {
        let token = control_token(&self.client, &self.key).await?;
        let until = Instant::now() + TOKEN_KEPT;
        let mut request = CheckAccountsRequest::default();
        loop {
            let began = Instant::now();
            let asked = self.brokers.check_accounts(self.at, &token, request, WAIT);
            let accounts = asked.await?;
            if accounts.is_empty() && began >= until {
                return Ok(());
            }
            request = check(&self.office, &self.client, accounts).await;
            sleep_until(began + CALL_EVERY).await;
        }
    }
}

/// Sorts accounts into valid and deleted ones. Leaves out those for which the API server gives no
/// answer.
async fn check(office: &Office, client: &Client, accounts: Vec<AccountId>) -> CheckAccountsRequest {
    let mut namespaces: BTreeMap<String, Vec<AccountId>> = BTreeMap::new();
    for account in accounts {
        let same = namespaces.entry(account.namespace.clone()).or_default();
        same.push(account);
    }
    let lists = namespaces
        .keys()
        .map(|name| office.account_uids(client, name));
    let lists = join_all(lists.collect::<Vec<_>>()).await;
    let mut checked = CheckAccountsRequest::default();
    for ((namespace, accounts), list) in namespaces.into_iter().zip(lists) {
        match list {
            Ok(Some(uids)) => {
                let (valid, deleted): (Vec<_>, Vec<_>) =
                    accounts.into_iter().partition(|it| uids.contains(&it.uid));
                checked.valid.extend(valid);
                checked.deleted.extend(deleted);
            }
            Ok(None) => checked.valid.extend(accounts),
            Err(error) => tracing::info!(namespace, error, "ServiceAccounts were not checked"),
        }
    }
    checked
}

#[cfg(test)]
mod tests {
    use axum::http::Method;
    use serde_json::json;

    use super::*;
    use crate::fakes::{Api, failure};
    use crate::scope::Scope;

    #[tokio::test]
    async fn only_a_list_without_its_uid_ends_an_account() {
        let api = Api::default();
        let path = |namespace| format!("/api/v1/namespaces/{namespace}/serviceaccounts");
        let leaving = json!({ "uid": "leaving", "deletionTimestamp": "2026-01-01T00:00:00Z" });
        let items = json!([{ "metadata": { "uid": "new" } }, { "metadata": leaving }]);
        api.has(&path("shop"), json!({ "metadata": {}, "items": items }));
        let broken = failure(500, "InternalError", "no etcd");
        api.answer(Method::GET, &path("away"), 500, broken);
        let office = Office::new(Scope::Only(["shop".to_owned(), "away".to_owned()].into()));
        let id = |namespace: &str, uid: &str| AccountId {
            namespace: namespace.to_owned(),
            uid: uid.to_owned(),
        };
        let valid = [id("foreign", "a"), id("shop", "new")];
        let deleted = [id("shop", "old"), id("shop", "leaving")];
        let asked = [&valid[..], &deleted, &[id("away", "b")]].concat();

        let checked = check(&office, &api.client(), asked).await;

        assert_eq!(checked.valid, valid);
        assert_eq!(checked.deleted, deleted);
        assert_eq!(api.asked(&Method::GET).len(), 2);
    }

    #[tokio::test]
    async fn a_token_has_a_user_only_if_it_is_valid_for_an_audience_of_the_cluster() {
        const REVIEWS: &str = "/apis/authentication.k8s.io/v1/tokenreviews";
        let (office, audiences) = (Office::new(Scope::All), ["ours".to_owned()]);
        let user = json!({ "username": "ann" });
        for (status, expected) in [
            (
                json!({ "authenticated": true, "audiences": ["ours"], "user": user }),
                "ann",
            ),
            (
                json!({ "authenticated": true, "audiences": ["api"], "user": user }),
                "",
            ),
            (json!({ "authenticated": true, "user": user }), ""),
            (json!({ "audiences": ["ours"], "user": user }), ""),
        ] {
            let api = Api::default();
            let review = json!({ "metadata": {}, "spec": { "token": "t" }, "status": status });
            api.answer(Method::POST, REVIEWS, 201, review);

            let found = office.token_user(&api.client(), "t", &audiences).await;

            assert_eq!(found.unwrap(), expected, "{status}");
            let spec = json!({ "audiences": ["ours"], "token": "t" });
            assert_eq!(api.asked(&Method::POST)[0].body["spec"], spec);
        }
    }
}
