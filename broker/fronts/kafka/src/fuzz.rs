//! Gives the fuzz targets access to the reading of requests.

use bytes::{Buf as _, Bytes};
use kafka_protocol::messages::ApiKey;

use crate::fetch::FetchQuery;
use crate::frame::Request;
use crate::metadata::MetadataQuery;
use crate::produce::ProduceQuery;
use crate::{apis, list_offsets};

/// Reads a request without the length before it. Returns the batches of a Produce request, and
/// `None` if the request is malformed or its API cannot be read without a cluster.
#[must_use]
pub fn batches(mut bytes: Bytes) -> Option<Vec<Bytes>> {
    let (key, version) = (bytes.try_get_i16().ok()?, bytes.try_get_i16().ok()?);
    let key = apis::find(key, version)?.key;
    let body = &mut Request::parse(key, version, bytes).ok()?.body;
    match key {
        ApiKey::Produce => {
            let topics = ProduceQuery::read(version, body).ok()?.topics;
            let partitions = topics.into_iter().flat_map(|(_, partitions)| partitions);
            return Some(partitions.map(|(_, batch)| batch).collect());
        }
        ApiKey::Fetch => drop(FetchQuery::read(version, body).ok()?),
        ApiKey::ListOffsets => drop(list_offsets::read_request(version, body).ok()?),
        ApiKey::Metadata => drop(MetadataQuery::read(version, body).ok()?),
        _ => return None,
    }
    Some(Vec::new())
}
