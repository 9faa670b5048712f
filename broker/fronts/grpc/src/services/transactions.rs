//! The `Transactions` service: lists open transactions, and aborts one.

use millrace_cluster::transactional_id;
use millrace_proto::v1;
use millrace_proto::v1::transactions_server::Transactions;
use tonic::{Request, Response, Status};

use super::serve::serve;
use super::{Front, caller};
use crate::status::status;

/// Implements `Transactions`.
#[derive(Clone, Debug)]
pub(super) struct TransactionsService(pub(super) Front);

serve! {
    impl Transactions for TransactionsService {
        fn list(v1::ListTransactionsRequest) -> v1::ListTransactionsResponse;
        fn abort(v1::AbortTransactionRequest) -> v1::AbortTransactionResponse;
    }
}

impl TransactionsService {
    async fn list(
        &self,
        request: Request<v1::ListTransactionsRequest>,
    ) -> Result<Response<v1::ListTransactionsResponse>, Status> {
        let (caller, asked) = (caller(&request), request.get_ref());
        let namespace = Some(asked.namespace.as_str()).filter(|it| !it.is_empty());
        let listed = self.0.cluster.open_transactions(&caller, namespace);
        listed.await.map(Response::new).map_err(status)
    }

    async fn abort(
        &self,
        request: Request<v1::AbortTransactionRequest>,
    ) -> Result<Response<v1::AbortTransactionResponse>, Status> {
        self.0.admit()?;
        let (caller, asked) = (caller(&request), request.get_ref());
        let id = transactional_id(&asked.namespace, &asked.id).map_err(status)?;
        let aborted = self.0.cluster.abort_transaction(&caller, &id);
        let aborted = aborted.await.map_err(status)?;
        Ok(Response::new(v1::AbortTransactionResponse { aborted }))
    }
}
