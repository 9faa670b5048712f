//! Carries the edit of a message into its `origin`. The type of the body, and every value that is
//! not edited, stay as they were sent.

use bytes::Bytes;
use millrace_cluster::{HeaderEdit, MessageEdit};
use millrace_proto::v1;

use super::headers::write_text;
use super::{
    ANNOTATIONS, APPLICATION_PROPERTIES, CONTENT_TYPE_FIELD, EXPIRY_FIELD, FOOTER, GROUP_FIELD,
    HEADER, Inbound, PROPERTIES, PROTOCOL,
};
use crate::v1::encoded::{Encoded, LIST, MAP, STRING, SYMBOL, Writer};

/// The fields of the section `properties`.
const FIELD_COUNT: usize = 13;

pub(crate) fn edited_origin(origin: &v1::Origin, edit: MessageEdit<'_>) -> Option<Bytes> {
    let header = (origin.protocol == PROTOCOL).then_some(&origin.header)?;
    let sent = Inbound::parse(header.clone()).ok()?;
    let has = |code: u8, name: &str| {
        let mut entries = sent.section(code).entries();
        entries.any(|(key, _)| key.text() == Some(name))
    };
    // A new header is an application property, which is what JMS shows.
    let of_annotations = (edit.headers.iter()).filter(|it| has(ANNOTATIONS, &it.name));
    let of_application = (edit.headers.iter())
        .filter(|it| has(APPLICATION_PROPERTIES, &it.name) || !has(ANNOTATIONS, &it.name));
    let mut out = Writer::with_capacity(header.len() + 128);
    out.raw(sent.raw(HEADER));
    write_map(&mut out, &sent, ANNOTATIONS, of_annotations.collect());
    write_properties(&mut out, &sent, edit);
    write_map(
        &mut out,
        &sent,
        APPLICATION_PROPERTIES,
        of_application.collect(),
    );
    out.raw(sent.raw_body());
    out.raw(sent.raw(FOOTER));
    Some(out.finish())
}

/// The keys of a map are distinct, so a name gets only the first of its new texts.
fn write_map(out: &mut Writer, sent: &Inbound, code: u8, mut edits: Vec<&HeaderEdit>) {
    if edits.is_empty() {
        return out.raw(sent.raw(code));
    }
    out.section(code).compound(MAP, |out| {
        for (key, value) in sent.section(code).entries() {
            let at = (edits.iter()).position(|it| key.text() == Some(it.name.as_str()));
            let Some(edit) = at.map(|at| edits.remove(at)) else {
                out.copy(key);
                out.copy(value);
                continue;
            };
            if let Some(text) = edit.new.first() {
                let is_symbol = value.kind() == SYMBOL && text.is_ascii();
                out.copy(key);
                out.variable(if is_symbol { SYMBOL } else { STRING }, text.as_bytes());
            }
        }
        for edit in &edits {
            if let Some(text) = edit.new.first() {
                out.string(&edit.name).string(text);
            }
        }
    });
}

fn write_properties(out: &mut Writer, sent: &Inbound, edit: MessageEdit<'_>) {
    // A dead letter is delivered without its expiry. With it, Qpid JMS would discard the copy.
    let expires = sent.properties().expires_at.integer::<i64>() > Some(0);
    let drops_expiry = expires && edit.before.death.is_some();
    if !drops_expiry && edit.content_type().is_none() && edit.key().is_none() {
        return out.raw(sent.raw(PROPERTIES));
    }
    out.section(PROPERTIES).compound(LIST, |out| {
        let fields: [Encoded<'_>; FIELD_COUNT] = sent.section(PROPERTIES).fields();
        for (index, field) in fields.into_iter().enumerate() {
            match (index, edit.content_type(), edit.key()) {
                (CONTENT_TYPE_FIELD, Some(text), _) => write_text(out, SYMBOL, text),
                (GROUP_FIELD, _, Some(key)) => write_text(out, STRING, key),
                (EXPIRY_FIELD, ..) if drops_expiry => out.null(),
                _ => out.copy(field),
            }
        }
    });
}
