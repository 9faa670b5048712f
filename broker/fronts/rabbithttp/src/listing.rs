//! Filters, pages and columns of lists, with the parameters of RabbitMQ.

use regex::{Regex, RegexBuilder};
use serde_json::{Value, json};

use crate::fault::HttpFault;
use crate::target::Target;

/// Upper bound for the items of a list without pages.
pub(crate) const ITEMS_MAX: usize = 5_000;
/// The default and the upper bound of `page_size`, as in RabbitMQ.
const PAGE_SIZE: usize = 100;
const PAGE_SIZE_MAX: usize = 500;
const FILTER_BYTES_MAX: usize = 1_024;
/// Upper bound for the memory of a compiled filter, and so for its work on each name.
const COMPILED_BYTES_MAX: usize = 512 << 10;
const COLUMNS_MAX: usize = 64;
/// Number of names that are compared before other tasks get their turn.
const NAMES_AT_ONCE: usize = 64;

/// The part of a list that a request asks for.
#[derive(Debug)]
pub(crate) struct Selection<T> {
    pub(crate) items: Vec<T>,
    /// The fields of the reply beside its items; `None` for a list without pages.
    page: Option<Value>,
}

impl<T> Selection<T> {
    /// `name` gives the text that the parameter `name` is compared with.
    pub(crate) async fn new(
        target: &Target,
        all: Vec<T>,
        name: impl Fn(&T) -> &str,
    ) -> Result<Self, HttpFault> {
        if target.parameter("sort").is_some_and(|key| key != "name") {
            return Err(HttpFault::bad("lists are sorted by name only"));
        }
        let (total, filter, mut items) = (all.len(), filter(target)?, Vec::new());
        for (index, item) in all.into_iter().enumerate() {
            if filter.as_ref().is_none_or(|it| it.is_match(name(&item))) {
                items.push(item);
            }
            if filter.is_some() && index.is_multiple_of(NAMES_AT_ONCE) {
                tokio::task::yield_now().await;
            }
        }
        if target.parameter("sort").is_some() {
            items.sort_by(|a, b| name(a).cmp(name(b)));
        }
        if target.is_true("sort_reverse") {
            items.reverse();
        }
        let Some(page) = number(target, "page", usize::MAX)? else {
            return match items.len() {
                ..=ITEMS_MAX => Ok(Self { items, page: None }),
                count => Err(HttpFault::bad(format!(
                    "the list has {count} items: above {ITEMS_MAX}, ask for a page"
                ))),
            };
        };
        let size = number(target, "page_size", PAGE_SIZE_MAX)?.unwrap_or(PAGE_SIZE);
        let (filtered, pages) = (items.len(), items.len().div_ceil(size));
        if page > pages.max(1) {
            let text =
                format!("Page out of range, page: {page} page size: {size}, len: {filtered}");
            return Err(HttpFault::bad(text));
        }
        let items = items.into_iter().skip((page - 1) * size).take(size);
        let page = json!({
            "filtered_count": filtered,
            "page": page,
            "page_count": pages,
            "page_size": size,
            "total_count": total,
        });
        Ok(Self {
            items: items.collect(),
            page: Some(page),
        })
    }

    /// The reply, with `objects` for the items.
    pub(crate) fn reply(&self, target: &Target, objects: impl IntoIterator<Item = Value>) -> Value {
        let objects: Vec<Value> = objects.into_iter().map(|it| columns(target, it)).collect();
        let Some(mut page) = self.page.clone() else {
            return objects.into();
        };
        page["item_count"] = objects.len().into();
        page["items"] = objects.into();
        page
    }
}

/// The reply for objects that exist already. `key` is the field that filters compare.
pub(crate) async fn of_objects(
    target: &Target,
    objects: Vec<Value>,
    key: &'static str,
) -> Result<Value, HttpFault> {
    let selection = Selection::new(target, objects, |it| it[key].as_str().unwrap_or_default());
    let mut selection = selection.await?;
    let items = std::mem::take(&mut selection.items);
    Ok(selection.reply(target, items))
}

/// Keeps the fields that the parameter `columns` names, such as `name,message_stats.publish`.
pub(crate) fn columns(target: &Target, object: Value) -> Value {
    let Some(columns) = target.parameter("columns") else {
        return object;
    };
    let mut kept = json!({});
    for column in columns.split(',').take(COLUMNS_MAX) {
        let mut keys = column.split('.');
        if let Some(value) = keys.try_fold(&object, |value, key| value.get(key)) {
            *column.split('.').fold(&mut kept, |it, key| &mut it[key]) = value.clone();
        }
    }
    kept
}

/// As in RabbitMQ, a filter searches the name, and ignores case.
fn filter(target: &Target) -> Result<Option<Regex>, HttpFault> {
    let Some(text) = target.parameter("name") else {
        return Ok(None);
    };
    if text.len() > FILTER_BYTES_MAX {
        let text = format!("name has more than {FILTER_BYTES_MAX} bytes");
        return Err(HttpFault::bad(text));
    }
    let pattern = match target.is_true("use_regex") {
        true => text.to_owned(),
        false => regex::escape(text),
    };
    let mut builder = RegexBuilder::new(&pattern);
    builder
        .case_insensitive(true)
        .size_limit(COMPILED_BYTES_MAX);
    let built = builder.dfa_size_limit(COMPILED_BYTES_MAX).build();
    let wrong = |error| HttpFault::bad(format!("name is no usable regular expression: {error}"));
    built.map(Some).map_err(wrong)
}

fn number(target: &Target, name: &str, max: usize) -> Result<Option<usize>, HttpFault> {
    let parse = |text: &str| {
        let number = text.parse().ok().filter(|it| (1..=max).contains(it));
        number.ok_or_else(|| HttpFault::bad(format!("{name} must be a number from 1 to {max}")))
    };
    target.parameter(name).map(parse).transpose()
}
