//! The values of a message, topic or policy as the fields of a form. One pass over them both writes
//! the fields and applies what was typed. The form carries what it has shown, so a value that the
//! person has not changed stays exactly as it is, also if another user has changed it meanwhile.

use std::time::Duration;

use maud::{Html, html};
use millrace_front::{Size, Span, span_text};

use crate::query::Query;
use crate::reply::Fault;

const UNLIMITED: &str = "unlimited";
const FLAGS: [(i32, &str); 2] = [(0, "No"), (1, "Yes")];

pub(super) struct Editor<'a> {
    typed: &'a Query,
    fields: Vec<Html>,
    fault: Option<Fault>,
    /// Why the next fields are only shown.
    pub(super) lock: Option<&'static str>,
}

/// A value with its spelling. An empty field stands for `None`, or for 0.
pub(super) enum Editable<'a> {
    Text(&'a mut String),
    Count(&'a mut u64),
    Bytes(&'a mut u64),
    /// The largest number is spelled `unlimited`.
    Limit(&'a mut u32),
    Optional(&'a mut Option<u32>),
    Signed(&'a mut i32),
    Lasting(&'a mut Option<prost_types::Duration>),
    Time(&'a mut Option<prost_types::Timestamp>),
    Flag(&'a mut bool),
    Choice(&'a mut i32, &'static [(i32, &'static str)]),
}

impl<'a> Editor<'a> {
    pub(super) const fn new(typed: &'a Query) -> Self {
        Self {
            typed,
            fields: Vec::new(),
            fault: None,
            lock: None,
        }
    }

    pub(super) fn field(&mut self, name: &str, label: &str, mut value: Editable<'_>) {
        let (now, was_name, form) = (value.text(), format!("was.{name}"), self.typed);
        let was = form.get(&was_name).unwrap_or(&now);
        let typed = form.get(name).unwrap_or(was);
        if typed != was {
            let set = match self.lock {
                Some(why) => Err(why.to_owned()),
                None => value.set(typed),
            };
            if let Err(why) = set {
                self.fault.get_or_insert(Fault::field(name, why));
            }
        }
        let options = value.options();
        self.fields.push(html! {
            label {
                (label)
                @if options.is_empty() {
                    input name=(name) value=(typed) readonly[self.lock.is_some()]
                        autocapitalize="off" spellcheck="false";
                } @else {
                    select name=(name) {
                        @for (_, words) in options { option selected[*words == typed] { (words) } }
                    }
                }
            }
            input type="hidden" name=(was_name) value=(was);
        });
    }

    /// The fields since the last call.
    pub(super) fn group(&mut self) -> Html {
        let fields = std::mem::take(&mut self.fields);
        html! { div.settings { @for field in &fields { (field) } } }
    }

    /// The first field that could not be applied.
    pub(super) fn finish(self) -> Result<(), Fault> {
        self.fault.map_or(Ok(()), Err)
    }
}

/// Edits a part that may be absent, which means something else than an empty one.
pub(super) fn edit_part<T: Clone + Default + PartialEq>(
    part: &mut Option<T>,
    edit: impl FnOnce(&mut T),
) {
    let before = part.clone().unwrap_or_default();
    let mut after = before.clone();
    edit(&mut after);
    if after != before {
        *part = Some(after).filter(|it| *it != T::default());
    }
}

impl Editable<'_> {
    fn options(&self) -> &'static [(i32, &'static str)] {
        match self {
            Self::Flag(_) => &FLAGS,
            Self::Choice(_, options) => options,
            _ => &[],
        }
    }

    fn text(&self) -> String {
        let named = |number: i32| {
            let found = self.options().iter().find(|it| it.0 == number);
            found.map(|it| it.1.to_owned())
        };
        let text = match self {
            // A browser drops line breaks from a field.
            Self::Text(text) => Some(text.replace(char::is_control, "")),
            Self::Count(count) => (**count > 0).then(|| count.to_string()),
            Self::Bytes(bytes) => (**bytes > 0).then(|| Size::of_bytes(**bytes).as_str().into()),
            Self::Limit(limit) if **limit == u32::MAX => Some(UNLIMITED.to_owned()),
            Self::Limit(limit) => (**limit > 0).then(|| limit.to_string()),
            Self::Optional(number) => (**number).map(|it| it.to_string()),
            Self::Signed(number) => Some(number.to_string()),
            Self::Lasting(span) => (**span)
                .and_then(|it| Duration::try_from(it).ok())
                .map(span_text),
            Self::Time(time) => (**time).map(|it| it.to_string()),
            Self::Flag(flag) => named(i32::from(**flag)),
            Self::Choice(number, _) => named(**number),
        };
        text.unwrap_or_default()
    }

    fn set(&mut self, typed: &str) -> Result<(), String> {
        let text = Some(typed.trim()).filter(|it| !it.is_empty());
        let chosen = self.options().iter().find(|it| it.1 == typed);
        let chosen = chosen.map(|it| it.0).ok_or("is none of the choices");
        match self {
            Self::Text(value) => typed.clone_into(value),
            Self::Count(count) => **count = number(text)?.unwrap_or(0),
            Self::Bytes(bytes) => {
                let size = text.map_or(Ok(0), |it| Size::new(it).bytes());
                **bytes = size.map_err(|it| it.to_string())?;
            }
            Self::Limit(limit) if text == Some(UNLIMITED) => **limit = u32::MAX,
            Self::Limit(limit) => **limit = number(text)?.unwrap_or(0),
            Self::Optional(value) => **value = number(text)?,
            Self::Signed(value) => **value = number(text)?.unwrap_or(0),
            Self::Lasting(span) => **span = text.map(duration).transpose()?,
            Self::Time(time) => {
                let parsed = text.map(str::parse::<prost_types::Timestamp>).transpose();
                **time = parsed.map_err(|_| "is no time like 2030-01-31T09:30:00Z")?;
            }
            Self::Flag(flag) => **flag = chosen? == 1,
            Self::Choice(value, _) => **value = chosen?,
        }
        Ok(())
    }
}

fn number<T: std::str::FromStr>(text: Option<&str>) -> Result<Option<T>, String> {
    let number = text.map(str::parse::<T>).transpose();
    number.map_err(|_| "is not a whole number in its range".to_owned())
}

fn duration(text: &str) -> Result<prost_types::Duration, String> {
    let span = Span::new(text).duration().map_err(|it| it.to_string())?;
    span.try_into().map_err(|_| "is too long".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_differs_from_the_shown_value_is_applied() {
        let form = Query::parse(b"a=2Ki&was.a=1Ki&b=5&was.b=5&c=&was.c=1&d=x");
        let (mut editor, mut values) = (Editor::new(&form), [1_024, 7, 1, 3, 4]);
        editor.field("a", "", Editable::Bytes(&mut values[0]));
        for (name, value) in ["b", "c", "d", "e"].into_iter().zip(&mut values[1..]) {
            editor.field(name, "", Editable::Count(value));
        }
        assert_eq!(values, [2_048, 7, 0, 3, 4]);
        assert!(editor.finish().unwrap_err().text.starts_with("d: "));
    }
}
