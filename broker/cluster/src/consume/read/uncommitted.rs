//! Reads up to the written end of a partition that another node leads. The public API cannot
//! forward such a read, since it never shows the records of open transactions.

use millrace_node::{Isolation, Position, Read, ReadAnswer, Record};
use millrace_proto::v1::position::At;
use millrace_proto::{encoded, v1};
use millrace_types::{Offset, Refusal};

use crate::base::caller::Caller;
use crate::base::{argument, wire};
use crate::consume::ConsumeLayer;
use crate::forward::operation::{Operation, Place, operate};

/// Reads from an offset, or else from the written end.
pub(crate) struct ReadUncommitted;

impl Operation for ReadUncommitted {
    const NAME: &'static str = "ReadUncommitted";
    const IS_READ_ONLY: bool = true;
    type Layer = ConsumeLayer;
    type Request = v1::ReadRequest;
    type Reply = encoded::ReadResponse;

    async fn run(
        cluster: &ConsumeLayer,
        _: &Caller,
        request: v1::ReadRequest,
    ) -> Result<encoded::ReadResponse, Refusal> {
        let read = Read {
            address: argument::address(&request.address)?,
            partition: request.partition,
            from: match request.from.and_then(|it| it.at) {
                Some(At::Offset(offset)) => Position::Offset(Offset::new(offset)),
                _ => Position::Latest,
            },
            messages_max: request.messages_max,
            bytes_max: request.bytes_max,
        };
        let answer = cluster.broker().read_isolated(read, Isolation::Uncommitted);
        let answer = answer.await?;
        let message = |record: Record| encoded::StreamMessage {
            message: Some(record.message),
            partition: request.partition,
            offset: record.offset.get(),
            stored_at: Some(wire::timestamp(record.stored_at)),
        };
        Ok(encoded::ReadResponse {
            messages: answer.records.into_iter().map(message).collect(),
            next: answer.next.get(),
            available: Some(v1::OffsetRange {
                first: answer.available.start.get(),
                end: answer.available.end.get(),
            }),
        })
    }
}

pub(super) async fn read(
    cluster: &ConsumeLayer,
    caller: &Caller,
    read: &Read,
) -> Result<ReadAnswer, Refusal> {
    let shard = cluster
        .broker()
        .partition_shard(&read.address, read.partition);
    let place = Place::LeaderOf(shard.await?);
    let answer = operate::<ReadUncommitted>(cluster, caller, place, super::request(read));
    Ok(wire::read(answer.await?))
}
