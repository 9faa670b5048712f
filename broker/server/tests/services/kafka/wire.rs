//! A connection that sends requests as they are given, and builders of the usual ones.

use std::net::SocketAddr;

use bytes::{BufMut as _, Bytes};
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::fetch_response::PartitionData;
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::{
    FetchRequest, ProduceRequest, ProduceResponse, RequestHeader, ResponseHeader, TopicName,
};
use kafka_protocol::protocol::{Decodable, Encodable, HeaderVersion, Request, StrBytes};
use kafka_protocol::records::{
    Compression, Record, RecordBatchDecoder, RecordBatchEncoder, RecordEncodeOptions, TimestampType,
};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::support::within;

trait Socket: AsyncRead + AsyncWrite + Send + Sync + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Sync + Unpin> Socket for T {}

pub(crate) struct Wire {
    socket: Box<dyn Socket>,
    last_id: i32,
    pub(crate) client_id: &'static str,
}

impl Wire {
    pub(crate) async fn connect(address: SocketAddr) -> Self {
        let socket = TcpStream::connect(address).await.unwrap();
        socket.set_nodelay(true).unwrap();
        Self::over(socket)
    }

    pub(crate) fn over(
        socket: impl AsyncRead + AsyncWrite + Send + Sync + Unpin + 'static,
    ) -> Self {
        let socket = Box::new(socket);
        Self {
            socket,
            last_id: 0,
            client_id: "test",
        }
    }

    pub(crate) async fn call<R: Request>(&mut self, version: i16, request: &R) -> R::Response {
        let id = self.send(version, request).await;
        self.receive::<R>(version, id).await
    }

    /// Returns the correlation id.
    pub(crate) async fn send<R: Request>(&mut self, version: i16, request: &R) -> i32 {
        self.last_id += 1;
        let header = RequestHeader::default()
            .with_request_api_key(R::KEY)
            .with_request_api_version(version)
            .with_correlation_id(self.last_id)
            .with_client_id(Some(self.client_id.into()));
        let mut frame = Vec::new();
        let header_version = R::header_version(version);
        header.encode(&mut frame, header_version).unwrap();
        request.encode(&mut frame, version).unwrap();
        self.send_frame(&frame).await;
        self.last_id
    }

    /// Reads the next response, which must have this correlation id.
    pub(crate) async fn receive<R: Request>(&mut self, version: i16, id: i32) -> R::Response {
        let mut frame = self.frame().await.expect("the connection was closed");
        let header = ResponseHeader::decode(&mut frame, R::Response::header_version(version));
        assert_eq!(header.unwrap().correlation_id, id);
        let response = R::Response::decode(&mut frame, version).unwrap();
        assert!(frame.is_empty());
        response
    }

    pub(crate) async fn send_frame(&mut self, frame: &[u8]) {
        let mut bytes = Vec::new();
        bytes.put_u32(frame.len().try_into().unwrap());
        bytes.put_slice(frame);
        self.send_bytes(&bytes).await;
    }

    pub(crate) async fn send_bytes(&mut self, bytes: &[u8]) {
        within(self.socket.write_all(bytes)).await.unwrap();
    }

    /// The next frame; `None` if the node has closed the connection.
    pub(crate) async fn frame(&mut self) -> Option<Bytes> {
        let mut frame = vec![0; within(self.socket.read_u32()).await.ok()? as usize];
        within(self.socket.read_exact(&mut frame)).await.unwrap();
        Some(frame.into())
    }

    /// Produces to a partition, and returns the error code and the offset.
    pub(crate) async fn produce(&mut self, topic: &str, index: i32, batch: Bytes) -> (i16, i64) {
        produced(&self.call(12, &produce(topic, index, batch)).await)
    }

    /// Fetches one partition without waiting.
    pub(crate) async fn fetch(&mut self, topic: &str, index: i32, offset: i64) -> PartitionData {
        let mut response = self.call(12, &fetch(topic, &[(index, offset)])).await;
        response.responses.remove(0).partitions.remove(0)
    }
}

pub(crate) fn name(topic: &str) -> TopicName {
    TopicName(StrBytes::from_string(topic.to_owned()))
}

pub(crate) fn record(value: &str) -> Record {
    Record {
        transactional: false,
        control: false,
        delete_horizon: false,
        partition_leader_epoch: -1,
        producer_id: -1,
        producer_epoch: -1,
        timestamp_type: TimestampType::Creation,
        offset: 0,
        sequence: -1,
        timestamp: 1_700_000_000_123,
        key: None,
        value: Some(Bytes::copy_from_slice(value.as_bytes())),
        headers: Default::default(),
    }
}

/// One batch, whose numbers begin with that of the first record.
pub(crate) fn batch_of(mut records: Vec<Record>) -> Bytes {
    let first = records[0].sequence;
    for (delta, record) in (0..).zip(&mut records) {
        (record.offset, record.sequence) = (delta.into(), first.wrapping_add(delta));
    }
    let options = RecordEncodeOptions {
        version: 2,
        compression: Compression::None,
    };
    let mut batch = bytes::BytesMut::new();
    RecordBatchEncoder::encode(&mut batch, &records, &options).unwrap();
    batch.freeze()
}

pub(crate) fn batch(values: &[&str]) -> Bytes {
    batch_of(values.iter().map(|value| record(value)).collect())
}

pub(crate) fn produce(topic: &str, index: i32, batch: Bytes) -> ProduceRequest {
    let partition = PartitionProduceData::default()
        .with_index(index)
        .with_records(Some(batch));
    let topic = TopicProduceData::default()
        .with_name(name(topic))
        .with_partition_data(vec![partition]);
    ProduceRequest::default()
        .with_acks(-1)
        .with_timeout_ms(20_000)
        .with_topic_data(vec![topic])
}

/// Error code and offset of the first partition.
pub(crate) fn produced(response: &ProduceResponse) -> (i16, i64) {
    let partition = &response.responses[0].partition_responses[0];
    (partition.error_code, partition.base_offset)
}

/// A request for partitions with their offsets, which does not wait.
pub(crate) fn fetch(topic: &str, places: &[(i32, i64)]) -> FetchRequest {
    let partitions = places.iter().map(|(index, offset)| {
        FetchPartition::default()
            .with_partition(*index)
            .with_fetch_offset(*offset)
            .with_partition_max_bytes(1 << 20)
    });
    let topic = FetchTopic::default()
        .with_topic(name(topic))
        .with_partitions(partitions.collect());
    FetchRequest::default()
        .with_min_bytes(1)
        .with_topics(vec![topic])
}

pub(crate) fn records(data: &PartitionData) -> Vec<Record> {
    assert_eq!(data.error_code, 0);
    let batches = RecordBatchDecoder::decode_all(&mut data.records.clone().unwrap()).unwrap();
    batches.into_iter().flat_map(|it| it.records).collect()
}

pub(crate) fn values(data: &PartitionData) -> Vec<String> {
    let text = |record: Record| String::from_utf8(record.value.unwrap().into()).unwrap();
    records(data).into_iter().map(text).collect()
}
