//! Transactions.

use tonic::Status;

use crate::error::malformed;
use crate::kv::kv_client;
use crate::login::Link;
use crate::proto::etcdserverpb as pb;
use crate::{Client, Compare, Error, Header, Instant, Op, OpResult};

/// The result of an executed transaction, whichever branch it took.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Txn {
    /// The response header. If the transaction wrote anything, the revision is that of its writes.
    pub header: Header,
    /// Whether all conditions held, so that the first branch was taken.
    pub succeeded: bool,
    /// One result for each operation of the branch taken.
    pub results: Vec<OpResult>,
}

impl Client {
    /// Atomically executes `success` if all `compares` hold, and `failure` otherwise. Makes one attempt.
    ///
    /// # Errors
    /// [`Error::Refused`] if a lease does not exist (`NotFound`) or a key is written twice
    /// (`InvalidArgument`). A failed comparison is not an error.
    pub async fn txn(
        &self,
        compares: Vec<Compare>,
        success: Vec<Op>,
        failure: Vec<Op>,
        deadline: Instant,
    ) -> Result<Txn, Error> {
        let request = pb::TxnRequest {
            compare: compares.into_iter().map(Compare::into_request).collect(),
            success: success.into_iter().map(Op::into_request).collect(),
            failure: failure.into_iter().map(Op::into_request).collect(),
        };
        self.once(deadline, |link| send(link, request.clone())).await
    }
}

async fn send(link: Link, request: pb::TxnRequest) -> Result<Txn, Status> {
    let expected = [request.failure.len(), request.success.len()];
    let response = kv_client(link).txn(request).await?.into_inner();
    if response.responses.len() != expected[usize::from(response.succeeded)] {
        return Err(malformed("the number of results differs from the number of operations"));
    }
    Ok(Txn {
        header: Header::read(response.header)?,
        succeeded: response.succeeded,
        results: response.responses.into_iter().map(OpResult::read).collect::<Result<_, _>>()?,
    })
}
