//! The `Access` service: the operator calls it on the control port, with the token. Each call
//! fetches the broker's questions about rights, and brings the decisions of the API server. It also
//! brings the newest keys for tokens, if the broker misses one. Another call brings the access keys
//! of ServiceAccounts, and two more say which ServiceAccounts were deleted and which tokens the API
//! server accepts.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use millrace_access::{
    Access, AccountId, AccountKey, CheckedAccounts, DayKey, Issuer, Moment, Question, Resource,
    ScramHash, ScramVerifier, Sensitive, Subject, Verb,
};
use millrace_cluster::Stop;
use millrace_cluster::argument::{invalid, millis};
use millrace_grpc::status;
use millrace_proto::v1;
use millrace_types::{ErrorCode, Refusal};
use tonic::{Request, Response, Status};

use crate::access_keys::AccessKeyStore;

/// Upper bound of the time that a call waits for questions.
const WAIT_MAX: Duration = Duration::from_secs(60);

/// Implements `Access`.
#[derive(Clone, Debug)]
pub(crate) struct DecidingService {
    pub(crate) access: Access,
    pub(crate) keys: Arc<AccessKeyStore>,
    pub(crate) stop: Stop,
}

impl DecidingService {
    /// Refuses the rights that an operator before 0.3.0 would never decide, and returns the other
    /// questions. Open ones would take their place.
    async fn questions_for_older_operator(&self, wait: Duration) -> Vec<Question> {
        let until = Instant::now() + wait;
        loop {
            let left = until.saturating_duration_since(Instant::now());
            let all = self.access.questions(left).await.into_iter();
            let (known, unknown): (Vec<_>, Vec<_>) = all.partition(Question::suits_every_operator);
            let is_over = !known.is_empty() || unknown.is_empty();
            for question in unknown {
                self.access.decide(question, false, Moment::now());
            }
            if is_over {
                return known;
            }
        }
    }
}

millrace_grpc::serve! {
    impl v1::access_server::Access for DecidingService {
        fn decide(v1::DecideRequest) -> v1::DecideResponse;
        fn check_accounts(v1::CheckAccountsRequest) -> v1::CheckAccountsResponse;
        fn review_tokens(v1::ReviewTokensRequest) -> v1::ReviewTokensResponse;
        fn set_access_keys(v1::SetAccessKeysRequest) -> v1::SetAccessKeysResponse;
    }
}

impl DecidingService {
    async fn decide(
        &self,
        request: Request<v1::DecideRequest>,
    ) -> Result<Response<v1::DecideResponse>, Status> {
        let v1::DecideRequest {
            decisions,
            wait,
            issuers,
            knows_declare_and_groups,
        } = request.into_inner();
        let wait = wait.as_ref().map(|wait| millis("wait", wait, WAIT_MAX));
        let wait = wait.transpose().map_err(status)?.unwrap_or(0);
        // The groups of a user are the same in all questions, so they are kept only once.
        let mut subjects = HashMap::new();
        let decisions = decisions.into_iter().enumerate().map(|(at, decision)| {
            let asked = decision.question.unwrap_or_default();
            let question = question(&format!("decisions[{at}].question"), asked, &mut subjects);
            Ok((question?, decision.allowed))
        });
        let decisions: Vec<_> = decisions.collect::<Result<_, Refusal>>().map_err(status)?;
        let issuers = issuers.into_iter().enumerate().map(issuer);
        let issuers: Vec<_> = issuers.collect::<Result<_, Refusal>>().map_err(status)?;
        if !issuers.is_empty() {
            self.access.renew_keys(&issuers);
        }
        for (question, allowed) in decisions {
            self.access.decide(question, allowed, Moment::now());
        }
        let wait = Duration::from_millis(wait);
        let questions = async {
            match knows_declare_and_groups {
                true => self.access.questions(wait).await,
                false => self.questions_for_older_operator(wait).await,
            }
        };
        let questions = tokio::select! {
            biased;
            () = self.stop.draining() => Vec::new(),
            questions = questions => questions,
        };
        Ok(Response::new(v1::DecideResponse {
            questions: questions.into_iter().map(wire_question).collect(),
            misses_key: self.access.misses_key(),
        }))
    }

    async fn check_accounts(
        &self,
        request: Request<v1::CheckAccountsRequest>,
    ) -> Result<Response<v1::CheckAccountsResponse>, Status> {
        let v1::CheckAccountsRequest {
            valid,
            deleted,
            wait,
        } = request.into_inner();
        let wait = wait.as_ref().map(|wait| millis("wait", wait, WAIT_MAX));
        let wait = Duration::from_millis(wait.transpose().map_err(status)?.unwrap_or(0));
        let read = |v1::AccountId { namespace, uid }| AccountId { namespace, uid };
        self.access.note_accounts(&CheckedAccounts {
            valid: valid.into_iter().map(read).collect(),
            deleted: deleted.into_iter().map(read).collect(),
        });
        let accounts = tokio::select! {
            biased;
            () = self.stop.draining() => Vec::new(),
            accounts = self.access.accounts_to_check(wait) => accounts,
        };
        let write = |AccountId { namespace, uid }| v1::AccountId { namespace, uid };
        let accounts = accounts.into_iter().map(write).collect();
        Ok(Response::new(v1::CheckAccountsResponse { accounts }))
    }

    async fn review_tokens(
        &self,
        request: Request<v1::ReviewTokensRequest>,
    ) -> Result<Response<v1::ReviewTokensResponse>, Status> {
        let v1::ReviewTokensRequest { verdicts, wait } = request.into_inner();
        let wait = wait.as_ref().map(|wait| millis("wait", wait, WAIT_MAX));
        let wait = Duration::from_millis(wait.transpose().map_err(status)?.unwrap_or(0));
        for v1::TokenVerdict { token, user } in verdicts {
            self.access
                .note_review(&Sensitive::new(token), &user, Moment::now());
        }
        let tokens = tokio::select! {
            biased;
            () = self.stop.draining() => Vec::new(),
            tokens = self.access.tokens_to_review(wait) => tokens,
        };
        Ok(Response::new(v1::ReviewTokensResponse {
            tokens: tokens.iter().map(|it| it.reveal().to_owned()).collect(),
            audiences: self.access.audiences(),
        }))
    }

    async fn set_access_keys(
        &self,
        request: Request<v1::SetAccessKeysRequest>,
    ) -> Result<Response<v1::SetAccessKeysResponse>, Status> {
        let keys = request.into_inner().keys.into_iter().enumerate();
        let keys: Result<Vec<_>, Refusal> = keys.map(account_key).collect();
        let (keys, store) = (keys.map_err(status)?, Arc::clone(&self.keys));
        let kept = tokio::task::spawn_blocking(move || store.replace(keys)).await;
        let kept = kept.map_err(|error| Status::internal(error.to_string()))?;
        kept.map_err(|error| {
            let text = format!("the access keys are in use, but cannot be written: {error}");
            status(Refusal::new(ErrorCode::ShardUnavailable, text))
        })?;
        Ok(Response::new(v1::SetAccessKeysResponse {}))
    }
}

fn account_key((at, key): (usize, v1::ServiceAccountKey)) -> Result<AccountKey, Refusal> {
    let v1::ServiceAccountKey {
        id,
        namespace,
        service_account,
        days,
        scram,
    } = key;
    let is_name = |name: &&String| !name.is_empty() && !name.contains(':');
    if ![&id, &namespace, &service_account].iter().all(is_name) {
        let text = "needs id, namespace and service_account, without colons";
        return Err(invalid(format!("keys[{at}]"), text));
    }
    let day = |day: v1::DaySigningKey| {
        let key = <[u8; 32]>::try_from(&day.key[..]);
        let key = key.map_err(|_| invalid(format!("keys[{at}].days"), "needs keys of 32 bytes"))?;
        let date = day.date;
        Ok(DayKey { date, key })
    };
    let verifier = |keys: v1::ScramKeys| {
        Some(ScramVerifier {
            hash: ScramHash::of_mechanism(&keys.mechanism)?,
            stored_key: keys.stored_key.to_vec(),
            server_key: keys.server_key.to_vec(),
        })
    };
    let scram: Vec<_> = scram.into_iter().filter_map(verifier).collect();
    let is_whole =
        |it: &ScramVerifier| [it.stored_key.len(), it.server_key.len()] == [it.hash.bytes(); 2];
    if !scram.iter().all(is_whole) {
        let text = "needs keys as long as a digest of the mechanism";
        return Err(invalid(format!("keys[{at}].scram"), text));
    }
    Ok(AccountKey {
        scram,
        id,
        namespace,
        service_account,
        days: days.into_iter().map(day).collect::<Result<_, Refusal>>()?,
    })
}

fn issuer((at, issuer): (usize, v1::TokenIssuer)) -> Result<Issuer, Refusal> {
    let v1::TokenIssuer { issuer, keys } = issuer;
    let keys = serde_json::from_str(&keys);
    let keys = keys.map_err(|error| invalid(format!("issuers[{at}].keys"), error.to_string()))?;
    Ok(Issuer { issuer, keys })
}

type Subjects = HashMap<(String, Vec<String>), Arc<Subject>>;

fn question(
    field: &str,
    asked: v1::AccessQuestion,
    subjects: &mut Subjects,
) -> Result<Question, Refusal> {
    let v1::AccessQuestion {
        user,
        groups,
        verb,
        resource,
        namespace,
        name,
    } = asked;
    if user.is_empty() || namespace.is_empty() {
        return Err(invalid(field, "has no user or no namespace"));
    }
    let verb = match &*verb {
        "publish" => Verb::Publish,
        "consume" => Verb::Consume,
        "browse" => Verb::Browse,
        "manage" => Verb::Manage,
        "declare" => Verb::Declare,
        _ => return Err(invalid(format!("{field}.verb"), "is not known")),
    };
    let resource = match &*resource {
        "queues" => Resource::Queues,
        "topics" => Resource::Topics,
        "groups" => Resource::Groups,
        _ => return Err(invalid(format!("{field}.resource"), "is not known")),
    };
    let subject = subjects.entry((user, groups)).or_insert_with_key(|key| {
        let (user, groups) = key.clone();
        Arc::new(Subject { user, groups })
    });
    Ok(Question {
        subject: Arc::clone(subject),
        verb,
        resource,
        namespace,
        name: Some(name).filter(|name| !name.is_empty()),
    })
}

fn wire_question(question: Question) -> v1::AccessQuestion {
    let verb = match question.verb {
        Verb::Publish => "publish",
        Verb::Consume => "consume",
        Verb::Browse => "browse",
        Verb::Manage => "manage",
        Verb::Declare => "declare",
    };
    let resource = match question.resource {
        Resource::Queues => "queues",
        Resource::Topics => "topics",
        Resource::Groups => "groups",
    };
    v1::AccessQuestion {
        user: question.subject.user.clone(),
        groups: question.subject.groups.clone(),
        verb: verb.to_owned(),
        resource: resource.to_owned(),
        namespace: question.namespace,
        name: question.name.unwrap_or_default(),
    }
}
