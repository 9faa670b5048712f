//! Shows the text of users as text: markup is escaped, and characters that are invisible or change
//! the direction of writing appear as `\u{…}`.

use std::borrow::Cow;
use std::fmt::Write as _;

use maud::{Output, ToHtml};

/// A user's text on one line.
pub(crate) struct Plain<'a>(pub(crate) &'a str);

/// A user's text with its line breaks and tabs, for `pre`.
pub(crate) struct Lines<'a>(pub(crate) &'a str);

/// A user's text, cut in the middle if it has more than so many characters.
pub(crate) struct Short<'a>(pub(crate) &'a str, pub(crate) usize);

impl ToHtml for Plain<'_> {
    fn append_html_to(&self, output: &mut Output) {
        visible(self.0, &[]).append_html_to(output);
    }
}

impl ToHtml for Lines<'_> {
    fn append_html_to(&self, output: &mut Output) {
        visible(&self.0.replace("\r\n", "\n"), &['\n', '\t']).append_html_to(output);
    }
}

impl ToHtml for Short<'_> {
    fn append_html_to(&self, output: &mut Output) {
        cut(&visible(self.0, &[]), self.1).append_html_to(output);
    }
}

/// JSON without white space, with the same values, and with its hidden characters as escapes.
pub(crate) fn visible_json(json: &str) -> String {
    let mut shown = String::with_capacity(json.len());
    for c in json.chars() {
        if !is_hidden(c) {
            shown.push(c);
            continue;
        }
        for unit in c.encode_utf16(&mut [0; 2]) {
            write!(shown, "\\u{unit:04x}").ok();
        }
    }
    shown
}

fn cut(text: &str, chars_max: usize) -> Cow<'_, str> {
    let count = text.chars().count();
    if count <= chars_max {
        return text.into();
    }
    let kept = chars_max.saturating_sub(1);
    let head = text.chars().take(kept - kept / 2);
    let tail = text.chars().skip(count - kept / 2);
    head.chain(['…']).chain(tail).collect::<String>().into()
}

fn visible(text: &str, kept: &[char]) -> String {
    let mut shown = String::with_capacity(text.len());
    for c in text.chars() {
        if is_hidden(c) && !kept.contains(&c) {
            shown.extend(c.escape_unicode());
        } else {
            shown.push(c);
        }
    }
    shown
}

/// The joiners U+200C and U+200D stay, because Persian and emoji need them.
fn is_hidden(c: char) -> bool {
    c.is_control()
        || matches!(
            c,
            '\u{ad}' | '\u{61c}' | '\u{180e}' | '\u{200b}' | '\u{200e}' | '\u{200f}'
        )
        || matches!(c, '\u{2028}'..='\u{202e}' | '\u{2060}'..='\u{206f}' | '\u{feff}')
        || matches!(c, '\u{fff9}'..='\u{fffb}' | '\u{e0000}'..='\u{e007f}')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn markup_and_hidden_characters_are_shown_as_text() {
        let text = "<b a=\"&\">\u{202e}é\0\n";
        let shown = "&lt;b a=&quot;&amp;&quot;&gt;\\u{202e}é\\u{0}";
        assert_eq!(
            Plain(text).to_html().into_string(),
            format!("{shown}\\u{{a}}")
        );
        assert_eq!(
            Short(text, 99).to_html().into_string(),
            format!("{shown}\\u{{a}}")
        );
        assert_eq!(Lines(text).to_html().into_string(), format!("{shown}\n"));
    }

    #[test]
    fn a_long_text_is_cut_in_the_middle() {
        assert_eq!(
            Short("größenwahn", 10).to_html().into_string(),
            "größenwahn"
        );
        assert_eq!(Short("größenwahn", 6).to_html().into_string(), "grö…hn");
        assert_eq!(Short("<<<>>>", 3).to_html().into_string(), "&lt;…&gt;");
    }
}
