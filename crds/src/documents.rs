//! Parses text with several YAML documents like `kubectl` and the API server: scalars by the rules
//! of YAML 1.1, merge keys and anchors. Remembers the line of every field. A duplicate key, also
//! one that a merge would replace, is an error, as for a strict API server. (`kubectl` alone would
//! silently send the last value.)
//!
//! Limits the number of bytes and documents, the depth, and the expansion of aliases. Only this
//! file uses the YAML library.

use std::collections::BTreeMap;
use std::fmt;

use serde::de::{Deserialize, Deserializer, MapAccess, SeqAccess, Visitor};
use serde_json::{Map, Number, Value};
use serde_saphyr::options::{DuplicateKeyPolicy, MergeKeyPolicy};
use serde_saphyr::{Location, Options, Spanned};
use thiserror::Error;

use crate::path::Path;

/// Upper bound for the whole text, in bytes: enough for a hundred thousand small queues.
pub const BYTES_MAX: usize = 32 << 20;
/// Upper bound for the number of documents: the number of resources that a cluster is made for.
const DOCUMENTS_MAX: usize = 100_000;
/// Upper bound for the nodes of all documents together: about a hundred for each document.
const NODES_MAX: usize = 10_000_000;
/// Upper bound for the depth. The deepest field of our resources is at level 7; errors about fields
/// further down can still name their path.
const DEPTH_MAX: usize = 32;
/// Upper bound for the number of anchors and aliases.
const ANCHORS_MAX: usize = 10_000;
/// Upper bound for the nodes that all aliases together expand to.
const REPLAYED_MAX: usize = 100_000;

/// One YAML document with the lines of its fields.
#[derive(Clone, Debug)]
pub(crate) struct Document {
    /// Line at which the document begins, counted from 1.
    pub(crate) line: u64,
    /// The content, converted to JSON.
    pub(crate) value: Value,
    /// Line of each field, by the path of the field.
    lines: BTreeMap<String, u64>,
}

/// The text is not valid YAML, or exceeds a limit.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("{message}")]
pub(crate) struct DocumentError {
    /// Line of the error, counted from 1.
    pub(crate) line: u64,
    /// Describes the error for the user.
    pub(crate) message: String,
}

impl Document {
    /// The line of a field. For a field that is missing, the line of the nearest field that
    /// contains it.
    pub(crate) fn line_of(&self, path: &Path) -> u64 {
        std::iter::successors(Some(path.clone()), Path::parent)
            .find_map(|path| self.lines.get(&path.to_string()).copied())
            .unwrap_or(self.line)
    }

    /// The items of a `List`, as `kubectl get` writes it, or of a `QueueList` and its like. Any
    /// other document is its own only resource.
    pub(crate) fn into_resources(mut self) -> Vec<Self> {
        let kind = self.value["kind"].as_str();
        let is_list = kind.is_some_and(|kind| kind.ends_with("List"));
        let items = self.value.get_mut("items").filter(|_| is_list);
        let Some(items) = items.and_then(Value::as_array_mut).map(std::mem::take) else {
            return vec![self];
        };
        let resource = |(i, value)| {
            let at = Path::root().field("items").item(i);
            let prefix = format!("{at}.");
            let lines = self.lines.range(prefix.clone()..);
            let lines = lines.map_while(|(path, line)| Some((path.strip_prefix(&prefix)?, *line)));
            Self {
                line: self.line_of(&at),
                value,
                lines: lines.map(|(path, line)| (path.to_owned(), line)).collect(),
            }
        };
        items.into_iter().enumerate().map(resource).collect()
    }
}

/// Parses the documents; empty ones are left out.
pub(crate) fn parse(yaml: &str) -> Result<Vec<Document>, DocumentError> {
    if yaml.len() > BYTES_MAX {
        let message = format!("{} bytes are more than {BYTES_MAX}", yaml.len());
        return Err(DocumentError { line: 1, message });
    }
    let nodes: Vec<Spanned<Node>> = serde_saphyr::from_multiple_with_options(yaml, options())
        .map_err(|error| {
            let line = error.location().map_or(1, |location| location.line());
            DocumentError {
                line,
                message: explained(error.without_snippet()),
            }
        })?;
    nodes.into_iter().map(|it| document(it, yaml)).collect()
}

/// The library's text for a duplicate key advises programmers.
fn explained(error: &serde_saphyr::Error) -> String {
    let serde_saphyr::Error::DuplicateMappingKey { key, .. } = error else {
        return error.to_string();
    };
    match key.as_deref() {
        Some(key @ ("apiVersion" | "kind" | "metadata")) => format!(
            "duplicate key {key:?}: if another resource begins here, put a line with --- before it"
        ),
        Some(key) => format!("duplicate key {key:?}"),
        None => "duplicate key".to_owned(),
    }
}

fn options() -> Options {
    serde_saphyr::options! {
        budget: serde_saphyr::budget! {
            max_depth: DEPTH_MAX,
            flow_nesting_limit: DEPTH_MAX,
            max_documents: DOCUMENTS_MAX,
            max_nodes: NODES_MAX,
            max_events: 2 * NODES_MAX,
            max_anchors: ANCHORS_MAX,
            max_aliases: ANCHORS_MAX,
            max_recorded_anchor_events: REPLAYED_MAX,
            // Many queues share one anchor, and what the aliases expand to has its own bound.
            enforce_alias_anchor_ratio: false,
        },
        alias_limits: serde_saphyr::alias_limits! {
            max_total_replayed_events: REPLAYED_MAX,
        },
        duplicate_keys: DuplicateKeyPolicy::Error,
        // With the library's own merging, a key would silently replace a merged one. Here, that is
        // an error.
        merge_keys: MergeKeyPolicy::AsOrdinary,
        legacy_octal_numbers: true,
        with_snippet: false,
    }
}

/// A key of a mapping with its value.
type Entry = (String, Spanned<Node>);

/// The key whose value is merged into the mapping.
const MERGE: &str = "<<";

/// A YAML node before its conversion to JSON.
enum Node {
    Null,
    Bool(bool),
    Int(Number),
    /// An integer beyond 64 bits.
    WideInt(f64),
    Float(f64),
    Text(String),
    List(Vec<Spanned<Node>>),
    Map(Vec<Entry>),
}

fn document(node: Spanned<Node>, yaml: &str) -> Result<Document, DocumentError> {
    let mut lines = BTreeMap::new();
    let line = node.referenced.line();
    let value = json(node, yaml, &Path::root(), &mut lines)?;
    Ok(Document { line, value, lines })
}

fn json(
    node: Spanned<Node>,
    yaml: &str,
    at: &Path,
    lines: &mut BTreeMap<String, u64>,
) -> Result<Value, DocumentError> {
    let line = node.referenced.line();
    lines.insert(at.to_string(), line);
    Ok(match node.value {
        Node::Null => Value::Null,
        Node::Bool(value) => Value::Bool(value),
        Node::Int(value) => Value::Number(value),
        Node::WideInt(value) => wide_int(node.defined, yaml).unwrap_or_else(|| float(value)),
        Node::Float(value) => float(value),
        Node::Text(value) => match padded_number(&value, node.defined, yaml) {
            Some(number) => float(number),
            None => Value::String(value),
        },
        Node::List(items) => {
            let items = items.into_iter().enumerate();
            let items = items.map(|(i, item)| json(item, yaml, &at.item(i), lines));
            Value::Array(items.collect::<Result<_, _>>()?)
        }
        Node::Map(entries) => {
            let mut map = Map::new();
            for (key, value) in merged(entries, line)? {
                let line = value.referenced.line();
                let value = json(value, yaml, &at.field(&key), lines)?;
                if map.insert(key.clone(), value).is_some() {
                    let message = format!("duplicate key {key:?}, by a merge");
                    return Err(DocumentError { line, message });
                }
            }
            Value::Object(map)
        }
    })
}

/// Resolves the merge keys (`<<`) of a mapping. The recursion is limited by [`DEPTH_MAX`].
fn merged(entries: Vec<Entry>, line: u64) -> Result<Vec<Entry>, DocumentError> {
    let mut all = Vec::with_capacity(entries.len());
    for (key, value) in entries {
        if key != MERGE {
            all.push((key, value));
            continue;
        }
        let sources = match value.value {
            Node::List(sources) => sources.into_iter().map(|source| source.value).collect(),
            source => vec![source],
        };
        for source in sources {
            let Node::Map(entries) = source else {
                let message = "a merge key wants a mapping, or a list of them".to_owned();
                return Err(DocumentError { line, message });
            };
            all.extend(merged(entries, line)?);
        }
    }
    Ok(all)
}

/// Reads a plain `08` as a decimal number. The library takes it for text, since it is not octal.
fn padded_number(text: &str, defined: Location, yaml: &str) -> Option<f64> {
    let digits = text.strip_prefix(['-', '+']).unwrap_or(text);
    if !digits.starts_with('0') || !digits.bytes().all(|it| it.is_ascii_digit()) {
        return None;
    }
    let offset = usize::try_from(defined.span().byte_offset()?).ok()?;
    let (before, own) = yaml.split_at_checked(offset)?;
    let word = before.split_whitespace().next_back().unwrap_or_default();
    let is_plain = own.starts_with(text) && !word.contains(['!', '|', '>']);
    text.parse().ok().filter(|_| is_plain)
}

/// Reads a plain integer beyond 64 bits as a float if it is decimal, and otherwise as text: a long
/// `0x1f…` is an id or a token.
fn wide_int(defined: Location, yaml: &str) -> Option<Value> {
    let offset = usize::try_from(defined.span().byte_offset()?).ok()?;
    let is_end = |it: char| !it.is_ascii_alphanumeric() && !"+-_".contains(it);
    let text = yaml.get(offset..)?.split(is_end).next()?;
    (!text.is_empty()).then(|| text.parse().map_or_else(|_| text.into(), float))
}

/// Converts a float as `kubectl` does: Go prints `1e3` and `5.0` as the integers `1000` and `5`.
fn float(value: f64) -> Value {
    /// From this value on, Go prints a float with an exponent.
    const EXACT_MAX: f64 = 1e15;
    if value.fract() == 0.0 && value.abs() < EXACT_MAX {
        #[expect(clippy::cast_possible_truncation, reason = "whole and within 2^53")]
        return Value::from(value as i64);
    }
    Number::from_f64(value).map_or(Value::Null, Value::Number)
}

impl<'de> Deserialize<'de> for Node {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(NodeVisitor)
    }
}

struct NodeVisitor;

impl<'de> Visitor<'de> for NodeVisitor {
    type Value = Node;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a YAML value")
    }

    fn visit_unit<E>(self) -> Result<Node, E> {
        Ok(Node::Null)
    }

    fn visit_none<E>(self) -> Result<Node, E> {
        Ok(Node::Null)
    }

    fn visit_some<D: Deserializer<'de>>(self, deserializer: D) -> Result<Node, D::Error> {
        Node::deserialize(deserializer)
    }

    fn visit_bool<E>(self, value: bool) -> Result<Node, E> {
        Ok(Node::Bool(value))
    }

    fn visit_i64<E>(self, value: i64) -> Result<Node, E> {
        Ok(Node::Int(value.into()))
    }

    fn visit_u64<E>(self, value: u64) -> Result<Node, E> {
        Ok(Node::Int(value.into()))
    }

    fn visit_i128<E>(self, value: i128) -> Result<Node, E> {
        Ok(Node::WideInt(value as f64))
    }

    fn visit_u128<E>(self, value: u128) -> Result<Node, E> {
        Ok(Node::WideInt(value as f64))
    }

    fn visit_f64<E>(self, value: f64) -> Result<Node, E> {
        Ok(Node::Float(value))
    }

    fn visit_str<E>(self, value: &str) -> Result<Node, E> {
        Ok(Node::Text(value.to_owned()))
    }

    fn visit_string<E>(self, value: String) -> Result<Node, E> {
        Ok(Node::Text(value))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Node, A::Error> {
        let mut list = Vec::new();
        while let Some(item) = items.next_element()? {
            list.push(item);
        }
        Ok(Node::List(list))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Node, A::Error> {
        let mut map = Vec::new();
        while let Some(entry) = entries.next_entry()? {
            map.push(entry);
        }
        Ok(Node::Map(map))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn value(yaml: &str) -> Value {
        parse(yaml).unwrap().remove(0).value
    }

    #[test]
    fn scalars_are_those_of_yaml_1_1() {
        assert_eq!(
            value("a: yes\nb: off\nc: 010\nd: 0x10\ne: 1e3\nf: 5.0\ng: ~\nh:\ni: 1.5\nj: '1'"),
            json!({
                "a": true, "b": false, "c": 8, "d": 16, "e": 1000, "f": 5, "g": null, "h": null,
                "i": 1.5, "j": "1",
            })
        );
    }

    #[test]
    fn a_leading_zero_before_an_eight_or_nine_makes_no_text() {
        assert_eq!(
            value("ä: &n 08\nb: [-09, *n]\nc: '08'\nd: \"08\"\ne: !!str 08\nf: |-\n  08"),
            json!({"ä": 8, "b": [-9, 8], "c": "08", "d": "08", "e": "08", "f": "08"})
        );
        assert_eq!(value("\u{feff}a: 08"), json!({"a": 8}));
    }

    #[test]
    fn an_integer_beyond_64_bits_is_a_float_if_it_is_decimal_and_otherwise_text() {
        assert_eq!(
            value("a: [0x1ffffffffffffffff, 100000000000000000000]"),
            json!({"a": ["0x1ffffffffffffffff", 1e20]})
        );
    }

    #[test]
    fn every_field_has_a_line() {
        let documents = parse("# first\na: 1\nb:\n  - c: 2\n  - d: 3\n---\ne: 4\n").unwrap();
        let path = Path::root().field("b").item(1).field("d");
        assert_eq!(documents[0].line_of(&path), 5);
        assert_eq!(documents[0].line_of(&path.field("absent")), 5);
        assert_eq!(documents[1].line, 7);
    }

    #[test]
    fn empty_documents_are_left_out() {
        assert_eq!(parse("---\n# nothing\n---\na: 1\n---\n").unwrap().len(), 1);
        assert_eq!(parse("").unwrap().len(), 0);
    }

    #[test]
    fn a_key_that_stands_twice_is_an_error_with_its_line() {
        let error = parse("a: 1\nb: 2\na: 3\n").unwrap_err();
        assert_eq!(error.line, 3);
        assert!(error.message.contains("duplicate"), "{error}");
    }

    #[test]
    fn anchors_and_merge_keys_work() {
        assert_eq!(
            value("a: &x {b: 1, c: 2}\nd:\n  <<: *x\n  e: *x\n")["d"],
            json!({ "b": 1, "c": 2, "e": { "b": 1, "c": 2 } })
        );
        assert_eq!(
            value("a: [&x {b: 1}, &y {c: 2}]\nd: { <<: [*x, *y] }\n")["d"],
            json!({ "b": 1, "c": 2 })
        );
    }

    #[test]
    fn a_merge_that_changes_a_key_is_an_error() {
        for yaml in [
            "a: &x {b: 1}\nd:\n  <<: *x\n  b: 2\n",
            "a: &x {b: 1}\nd:\n  b: 2\n  <<: *x\n",
            "a: [&x {b: 1}, &y {b: 2}]\nd: { <<: [*x, *y] }\n",
            "d:\n  <<: text\n",
        ] {
            assert!(parse(yaml).is_err(), "{yaml}");
        }
    }

    #[test]
    fn a_thousand_objects_can_share_one_anchor() {
        let yaml = format!("- &x {{b: 1}}\n{}", "- *x\n".repeat(999));
        assert_eq!(value(&yaml), json!(vec![json!({ "b": 1 }); 1000]));
    }

    #[test]
    fn an_alias_bomb_is_refused() {
        use std::fmt::Write as _;

        let mut yaml = "a0: &a0 [x, x, x, x, x, x, x, x, x, x]\n".to_owned();
        for i in 1..12 {
            let alias = vec![format!("*a{}", i - 1); 10].join(", ");
            writeln!(yaml, "a{i}: &a{i} [{alias}]").unwrap();
        }
        assert!(parse(&yaml).is_err());
    }

    #[test]
    fn nesting_without_end_is_refused() {
        assert!(parse(&"[".repeat(100_000)).is_err());
        let deep: String = (0..1000)
            .map(|i| format!("{}a:\n", " ".repeat(i)))
            .collect();
        assert!(parse(&deep).is_err());
    }

    #[test]
    fn what_is_no_yaml_is_an_error_with_its_line() {
        assert_eq!(parse("a: 1\nb: [1, 2\nc: 3\n").unwrap_err().line, 3);
        assert!(parse("a: 1\n\tb: 2\n").is_err());
    }
}
