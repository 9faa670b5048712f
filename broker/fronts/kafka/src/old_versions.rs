//! Writes the responses in versions that Kafka 3 serves, and that Kafka 4 and the library have
//! dropped. Clients such as sarama send them without asking which versions a broker has.

use bytes::BufMut as _;
use kafka_protocol::messages::{
    CreateTopicsResponse, DeleteTopicsResponse, DescribeConfigsResponse, ListOffsetsResponse,
};

use crate::admin::ValueSource;
use crate::writer::Writer;

pub(crate) fn create_topics(out: &mut Writer, version: i16, response: &CreateTopicsResponse) {
    out.length(response.topics.len());
    for topic in &response.topics {
        out.string(Some(topic.name.as_str()));
        out.numbers().put_i16(topic.error_code);
        if version >= 1 {
            out.string(topic.error_message.as_deref());
        }
    }
}

pub(crate) fn delete_topics(out: &mut Writer, _: i16, response: &DeleteTopicsResponse) {
    out.length(response.responses.len());
    for topic in &response.responses {
        out.string(topic.name.as_ref().map(|name| name.as_str()));
        out.numbers().put_i16(topic.error_code);
    }
}

/// Version 0 has a list of offsets, of which clients use the first.
pub(crate) fn list_offsets(out: &mut Writer, _: i16, response: &ListOffsetsResponse) {
    out.length(response.topics.len());
    for topic in &response.topics {
        out.string(Some(topic.name.as_str()));
        out.length(topic.partitions.len());
        for partition in &topic.partitions {
            out.numbers().put_i32(partition.partition_index);
            out.numbers().put_i16(partition.error_code);
            out.length(usize::from(partition.offset >= 0));
            if partition.offset >= 0 {
                out.numbers().put_i64(partition.offset);
            }
        }
    }
}

pub(crate) fn describe_configs(out: &mut Writer, _: i16, response: &DescribeConfigsResponse) {
    out.numbers().put_i32(response.throttle_time_ms);
    out.length(response.results.len());
    for result in &response.results {
        out.numbers().put_i16(result.error_code);
        out.string(result.error_message.as_deref());
        out.numbers().put_i8(result.resource_type);
        out.string(Some(&result.resource_name));
        out.length(result.configs.len());
        for setting in &result.configs {
            out.string(Some(&setting.name));
            out.string(setting.value.as_deref());
            let is_default = setting.config_source == ValueSource::Default as i8;
            let flags = [setting.read_only, is_default, setting.is_sensitive];
            out.numbers().put_slice(&flags.map(u8::from));
        }
    }
}
