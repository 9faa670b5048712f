//! The fields of a Fetch request that matter here.

use std::time::Duration;

use kafka_protocol::protocol::StrBytes;
use millrace_cluster::Isolation;

use crate::reader::{Malformed, Reader};

#[derive(Debug)]
pub(crate) struct FetchQuery {
    pub(super) wait: Duration,
    pub(super) bytes_min: usize,
    pub(super) bytes_max: usize,
    pub(super) isolation: Isolation,
    /// True if the request continues a session. The epochs -1 and 0 never do, whatever the id.
    pub(super) is_incremental: bool,
    pub(super) topics: Vec<(StrBytes, Vec<FetchPosition>)>,
}

/// Where to read one partition, and how much.
#[derive(Clone, Copy, Debug)]
pub(super) struct FetchPosition {
    pub(super) index: i32,
    pub(super) offset: i64,
    pub(super) bytes_max: usize,
}

impl FetchQuery {
    pub(crate) fn read(version: i16, body: &mut Reader) -> Result<Self, Malformed> {
        let _replica_id = body.i32()?;
        let wait = Duration::from_millis(body.i32()?.try_into().unwrap_or(0));
        let (bytes_min, bytes_max) = (size(body)?, size(body)?);
        let isolation = read_isolation(body)?;
        let (session_id, session_epoch) = match version {
            7.. => (body.i32()?, body.i32()?),
            _ => (0, -1),
        };
        let topics = body.array(|topic| {
            let name = topic.string()?;
            let partitions = topic.array(|it| FetchPosition::read(version, it))?;
            topic.tags()?;
            Ok((name, partitions))
        })?;
        Ok(Self {
            wait,
            bytes_min,
            bytes_max,
            isolation,
            is_incremental: session_id != 0 && !matches!(session_epoch, -1 | 0),
            topics,
        })
    }
}

impl FetchPosition {
    fn read(version: i16, body: &mut Reader) -> Result<Self, Malformed> {
        let index = body.i32()?;
        let _leader_epoch = (version >= 9).then(|| body.i32()).transpose()?;
        let offset = body.i64()?;
        let _last_fetched_epoch = (version >= 12).then(|| body.i32()).transpose()?;
        let _log_start_offset = (version >= 5).then(|| body.i64()).transpose()?;
        let bytes_max = size(body)?;
        body.tags()?;
        Ok(Self {
            index,
            offset,
            bytes_max,
        })
    }
}

pub(crate) fn read_isolation(body: &mut Reader) -> Result<Isolation, Malformed> {
    Ok(match body.i8()? {
        0 => Isolation::Uncommitted,
        _ => Isolation::Committed,
    })
}

fn size(body: &mut Reader) -> Result<usize, Malformed> {
    Ok(body.i32()?.try_into().unwrap_or(0))
}
