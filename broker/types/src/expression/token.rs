//! Splits a selector into tokens. Names and numbers are written as in Java.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::{ExpressionError, FieldValue};

/// Longer symbols come before their beginnings.
const SYMBOLS: [&str; 14] = [
    "<>", "<=", ">=", "=", "<", ">", "+", "-", "*", "/", "%", "(", ")", ",",
];
const KEYWORDS: [&str; 11] = [
    "AND", "OR", "NOT", "BETWEEN", "LIKE", "ESCAPE", "IN", "IS", "NULL", "TRUE", "FALSE",
];

pub(super) enum SelectorToken<'a> {
    /// A symbol, or a keyword in upper case.
    Fixed(&'static str),
    Word(&'a str),
    QuotedName(String),
    Text(String),
    /// Not checked yet, because its range depends on its sign.
    Number(&'a str),
}

/// Each token with the index of its first byte.
pub(super) fn split(text: &str) -> Result<Vec<(usize, SelectorToken<'_>)>, ExpressionError> {
    let (mut tokens, mut rest) = (Vec::new(), text.trim_start());
    while let Some(first) = rest.chars().next() {
        let at = text.len() - rest.len();
        let unclosed = || ExpressionError::new(text, at, "this quote is not closed");
        let (token, after) = match first {
            '\'' | '"' => {
                let (content, after) = quoted(&rest[1..], first).ok_or_else(unclosed)?;
                match first {
                    '"' => (SelectorToken::QuotedName(content), after),
                    _ => (SelectorToken::Text(content), after),
                }
            }
            _ if begins_number(rest) => {
                let (number, after) = rest.split_at(number_bytes(rest));
                (SelectorToken::Number(number), after)
            }
            _ if is_in_word(first) => {
                let end = rest.find(|it| !is_in_word(it)).unwrap_or(rest.len());
                let (word, after) = rest.split_at(end);
                match KEYWORDS.iter().find(|it| it.eq_ignore_ascii_case(word)) {
                    Some(keyword) => (SelectorToken::Fixed(keyword), after),
                    None => (SelectorToken::Word(word), after),
                }
            }
            _ => {
                let unknown = || ExpressionError::new(text, at, format!("unexpected {first:?}"));
                let symbol = SYMBOLS.into_iter().find(|it| rest.starts_with(it));
                let symbol = symbol.ok_or_else(unknown)?;
                (SelectorToken::Fixed(symbol), &rest[symbol.len()..])
            }
        };
        tokens.push((at, token));
        rest = after.trim_start();
    }
    Ok(tokens)
}

/// The value of a number times `sign`; `None` if it is malformed or out of range.
pub(super) fn number(text: &str, sign: i8) -> Option<FieldValue<'static>> {
    let text = text.to_ascii_lowercase();
    let whole = text.strip_suffix('l').unwrap_or(&text);
    let (digits, radix) = match whole.strip_prefix("0x") {
        Some(digits) => (digits, 16),
        None if !whole.bytes().all(|it| it.is_ascii_digit()) => {
            let number = match text.strip_suffix('f') {
                Some(single) => f64::from(single.parse::<f32>().ok()?),
                None => text.strip_suffix('d').unwrap_or(&text).parse().ok()?,
            };
            let signed = FieldValue::Decimal(number * f64::from(sign));
            return number.is_finite().then_some(signed);
        }
        None if whole.starts_with('0') => (whole, 8),
        None => (whole, 10),
    };
    let signed = i128::from(u64::from_str_radix(digits, radix).ok()?) * i128::from(sign);
    i64::try_from(signed).ok().map(FieldValue::Integer)
}

pub(super) fn is_in_word(character: char) -> bool {
    character.is_alphanumeric() || matches!(character, '_' | '$')
}

fn begins_number(text: &str) -> bool {
    matches!(text.as_bytes(), [b'0'..=b'9', ..] | [b'.', b'0'..=b'9', ..])
}

fn number_bytes(text: &str) -> usize {
    let is_hex = matches!(text.as_bytes(), [b'0', b'x' | b'X', ..]);
    let mut after_exponent = false;
    let own = text.bytes().take_while(|byte| {
        let is_sign = after_exponent && matches!(byte, b'+' | b'-');
        after_exponent = !is_hex && matches!(byte, b'e' | b'E');
        is_sign || byte.is_ascii_alphanumeric() || *byte == b'.'
    });
    own.count()
}

/// The content up to the closing quote, and the text behind it. Two quotes stand for one.
fn quoted(mut text: &str, quote: char) -> Option<(String, &str)> {
    let mut content = String::new();
    loop {
        let (part, after) = text.split_once(quote)?;
        content.push_str(part);
        let Some(more) = after.strip_prefix(quote) else {
            return Some((content, after));
        };
        content.push(quote);
        text = more;
    }
}
