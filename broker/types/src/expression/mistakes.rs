//! Finds mistakes that the grammar accepts, and that keep a selector or a part of it from matching.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;

use super::token::{self, SelectorToken};
use super::tree::{Comparison, Tree};
use super::{FieldName, FieldValue};

/// The first mistake, in words that follow the selector's text.
pub(super) fn find(text: &str, tree: &Tree) -> Option<String> {
    in_tree(tree).or_else(|| text_in_double_quotes(text))
}

fn in_tree(tree: &Tree) -> Option<String> {
    match tree {
        Tree::Not(inner) | Tree::Any(_, inner) => in_tree(inner),
        Tree::Or(parts) => parts.iter().find_map(in_tree),
        Tree::And(parts) => parts.iter().find_map(in_tree).or_else(|| two_values(parts)),
        Tree::Compare(Comparison::Equal | Comparison::NotEqual, sides) => {
            let [left, right] = &**sides;
            unequal(left, right).or_else(|| unequal(right, left))
        }
        Tree::Between(parts) => match &**parts {
            [_, Tree::Literal(low), Tree::Literal(high)] if low.decimal() > high.decimal() => {
                Some("has the higher bound of BETWEEN first".into())
            }
            _ => None,
        },
        _ => None,
    }
}

/// Why two sides of a comparison are never equal.
fn unequal(one: &Tree, other: &Tree) -> Option<String> {
    match (one, other) {
        (Tree::Lower(_), Tree::Literal(FieldValue::Text(text))) if text.to_lowercase() != *text => {
            Some(format!("compares LOWER with {text:?}, which has capitals"))
        }
        (Tree::Compute(..), _) if other.value_type()? != one.value_type()? => Some(
            "compares the result of arithmetic with something that is no number; put a header's \
             name with - in double quotes, as in \"event-type\" = 'paid'"
                .into(),
        ),
        _ => None,
    }
}

/// Finds `a = 1 AND a = 2`.
fn two_values(parts: &[Tree]) -> Option<String> {
    let mut required = BTreeMap::new();
    let direct = parts.iter().filter(|it| matches!(it, Tree::Compare(..)));
    direct.filter_map(Tree::equality).find_map(|term| {
        let first = *required.entry(term.name.clone()).or_insert(term.hash);
        let name = match &term.name {
            FieldName::Header(name) => &**name,
            FieldName::Jms(_) => "one field",
        };
        (first != term.hash).then(|| format!("requires two values of {name} at once; use OR or IN"))
    })
}

/// Finds `region = "eu"`. Two headers can still be compared: `"x-a" = b` and `"x-a" = "x-b"` pass.
fn text_in_double_quotes(text: &str) -> Option<String> {
    use SelectorToken::{Fixed, QuotedName, Word};
    if !text.contains('"') {
        return None;
    }
    let tokens = token::split(text).ok()?;
    (0..tokens.len()).find_map(|at| {
        let [
            (_, left),
            (_, Fixed("=" | "<>")),
            (_, QuotedName(name)),
            rest @ ..,
        ] = &tokens[at..]
        else {
            return None;
        };
        let is_plain = name.chars().all(|it| it.is_alphanumeric() || it == '_');
        let is_likely = match left {
            Word(_) => true,
            QuotedName(_) | Fixed(")") => is_plain,
            _ => false,
        };
        let is_operand = matches!(rest, [(_, Fixed("+" | "-" | "*" | "/" | "%")), ..]);
        (is_likely && !is_operand).then(|| {
            format!(
                "compares with a header named {name:?}; a text takes single quotes: '{name}'. If \
                 the header is meant, write it on the left, or without quotes"
            )
        })
    })
}
