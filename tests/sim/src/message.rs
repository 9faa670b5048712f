//! Messages whose content follows from their number, so that any changed byte is noticed.

use bytes::Bytes;
use millrace_proto::v1::{Death, Header, Message, header};
use prost::Message as _;

use crate::random::{Random, mix};

/// Subjects of the messages. The patterns below match them.
pub(crate) const SUBJECTS: [&str; 5] = ["", "a", "a.x", "a.y", "b.x"];
/// Patterns of bindings, each with the indexes of the subjects that it matches.
pub(crate) const PATTERNS: [(&str, &[usize]); 5] = [
    ("#", &[0, 1, 2, 3, 4]),
    ("a.*", &[2, 3]),
    ("*.x", &[2, 4]),
    ("a.#", &[1, 2, 3]),
    ("b.x", &[4]),
];
/// A header that some messages have, and some bindings require.
pub(crate) const HEADER: (&str, &str) = ("kind", "odd");

/// What a message asks of its queue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Asked {
    pub priority: Option<u32>,
    /// Time to live.
    pub ttl_ms: Option<u64>,
    /// Time of day before which the message is not delivered.
    pub due_wall: Option<u64>,
    /// The message has no payload, and its number is its id.
    pub is_tombstone: bool,
}

/// A message to publish.
#[derive(Clone, Debug)]
pub(crate) struct Published {
    /// Index in `SUBJECTS`.
    pub subject: usize,
    /// Whether the message has `HEADER`.
    pub marked: bool,
    pub asked: Asked,
    /// The encoded message.
    pub bytes: Bytes,
}

/// A stored message, decoded.
#[derive(Clone, Debug)]
pub(crate) struct StoredMessage {
    /// Number of the message, as its payload says.
    pub number: u64,
    /// Why the message is in a dead-letter queue.
    pub death: Option<Death>,
    /// The last death of a message that was sent back since.
    pub earlier_death: Option<Death>,
    /// Number of deaths, also of a message that was sent back since.
    pub deaths: u32,
    /// The message as it was published, without its deaths.
    pub bytes: Bytes,
}

/// Creates the message with this number. `bytes_max` limits its payload.
#[must_use]
pub(crate) fn make(number: u64, bytes_max: u64, asked: Asked) -> Published {
    let mut random = Random::new(mix(number));
    let subject = random.below(SUBJECTS.len());
    let marked = random.percent(40);
    let mut payload = number.to_le_bytes().to_vec();
    for _ in 0..random.within(0, bytes_max) {
        payload.push(random.bits().to_le_bytes()[0]);
    }
    let (name, value) = HEADER;
    let headers = marked.then(|| Header {
        name: name.into(),
        value: Some(header::Value::Text(value.into())),
    });
    let mut message = Message {
        payload: payload.into(),
        key: format!("k{}", random.below(4)),
        subject: SUBJECTS[subject].into(),
        headers: headers.into_iter().collect(),
        priority: asked.priority,
        ..Message::default()
    };
    if asked.is_tombstone {
        (message.payload, message.no_payload) = (Bytes::new(), true);
        message.id = number.to_string();
    }
    if let Some(ttl_ms) = asked.ttl_ms {
        let ttl = message.ttl.get_or_insert_default();
        (ttl.seconds, ttl.nanos) = seconds(ttl_ms);
    }
    if let Some(due_wall) = asked.due_wall {
        let deliver_at = message.deliver_at.get_or_insert_default();
        (deliver_at.seconds, deliver_at.nanos) = seconds(due_wall);
    }
    Published {
        subject,
        marked,
        asked,
        bytes: message.encode_to_vec().into(),
    }
}

/// Milliseconds as seconds and nanoseconds.
fn seconds(millis: u64) -> (i64, i32) {
    let nanos = i32::try_from(millis % 1_000 * 1_000_000);
    let seconds = i64::try_from(millis / 1_000);
    (seconds.unwrap_or(i64::MAX), nanos.unwrap_or(0))
}

/// The key of a stored message.
#[must_use]
pub(crate) fn key(stored: &[u8]) -> Option<String> {
    let message = Message::decode(stored).ok()?;
    Some(message.key).filter(|key| !key.is_empty())
}

/// Decodes a stored message.
///
/// # Errors
/// The text describes what is wrong with the message.
pub(crate) fn read(stored: &Bytes) -> Result<StoredMessage, String> {
    let mut message = Message::decode(stored.as_ref()).map_err(|error| error.to_string())?;
    let death = message.death.take();
    let earlier = std::mem::take(&mut message.earlier_deaths);
    let counts = death.iter().chain(&earlier).map(|death| death.count);
    if !counts.is_sorted_by(|later, earlier| later > earlier) {
        return Err("its deaths are not in their order".to_owned());
    }
    let is_untouched = death.is_none() && earlier.is_empty();
    let earlier_death = earlier.into_iter().next();
    let last = death.as_ref().or(earlier_death.as_ref());
    let deaths = last.map_or(0, |death| death.count);
    let by_queue = std::mem::take(&mut message.death_counts);
    if by_queue.iter().map(|it| it.count).sum::<u64>() > u64::from(deaths) {
        return Err("its counts by queue exceed its deaths".to_owned());
    }
    let number = match message.no_payload {
        true => message.id.parse().ok().map(u64::to_le_bytes),
        false => message.payload.first_chunk().copied(),
    };
    let number = number.ok_or("its payload is cut")?;
    let bytes = match is_untouched {
        true => stored.clone(),
        false => message.encode_to_vec().into(),
    };
    Ok(StoredMessage {
        number: u64::from_le_bytes(number),
        death,
        earlier_death,
        deaths,
        bytes,
    })
}
