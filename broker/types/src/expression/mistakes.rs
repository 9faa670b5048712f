//! Finds mistakes that the grammar accepts, and that keep a selector or a part of it from matching.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;

use super::evaluator::compare;
use super::token::{self, SelectorToken};
use super::tree::{Comparison, Tree};
use super::{FieldName, FieldValue};

/// The first mistake, in words that follow the selector's text.
pub(super) fn find(text: &str, tree: &Tree) -> Option<String> {
    name_with_hyphen(text)
        .or_else(|| in_tree(tree))
        .or_else(|| contradiction(tree))
        .or_else(|| text_in_double_quotes(text))
}

/// Finds `retry-count`, which is a subtraction. One with spaces is taken as intended.
fn name_with_hyphen(text: &str) -> Option<String> {
    use SelectorToken::{Fixed, Word};
    if !text.contains('-') {
        return None;
    }
    let tokens = token::split(text).ok()?;
    let start = tokens.windows(3).find_map(|three| match three {
        [(start, Word(left)), (_, Fixed("-")), (next, Word(_))] => {
            (start + left.len() + 1 == *next).then_some(*start)
        }
        _ => None,
    })?;
    let mut words = text[start..].split(|it: char| it != '-' && !token::is_in_word(it));
    let name = words.next()?;
    Some(format!(
        "reads {name} as a subtraction; put a header's name in double quotes, as in \"{name}\", \
         or put spaces around the minus"
    ))
}

fn in_tree(tree: &Tree) -> Option<String> {
    match tree {
        Tree::Not(inner) | Tree::Any(_, inner) => in_tree(inner),
        Tree::Or(parts) | Tree::And(parts) => parts.iter().find_map(in_tree),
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

/// Finds terms that cannot hold together. Behind `NOT`, they keep nothing from matching.
fn contradiction(tree: &Tree) -> Option<String> {
    match tree {
        Tree::Any(_, inner) => contradiction(inner),
        Tree::Or(parts) => parts.iter().find_map(contradiction),
        Tree::And(parts) => (parts.iter().find_map(contradiction))
            .or_else(|| two_values(parts))
            .or_else(|| empty_range(parts)),
        _ => None,
    }
}

fn shown(name: &FieldName) -> &str {
    match name {
        FieldName::Header(name) => name,
        FieldName::Jms(_) => "one field",
    }
}

/// Finds `a = 1 AND a = 2`.
fn two_values(parts: &[Tree]) -> Option<String> {
    let mut required = BTreeMap::new();
    let direct = parts.iter().filter(|it| matches!(it, Tree::Compare(..)));
    direct.filter_map(Tree::equality).find_map(|term| {
        let first = *required.entry(term.name.clone()).or_insert(term.hash);
        let name = shown(&term.name);
        (first != term.hash).then(|| format!("requires two values of {name} at once; use OR or IN"))
    })
}

/// The lower or upper end of a range of numbers.
#[derive(Clone, Copy)]
struct RangeEnd<'a> {
    how: Comparison,
    number: &'a FieldValue<'static>,
}

impl<'a> RangeEnd<'a> {
    fn at(how: Comparison, tree: &'a Tree) -> Option<Self> {
        match tree {
            Tree::Literal(number) if number.decimal().is_some() => Some(Self { how, number }),
            _ => None,
        }
    }

    /// True if the other end is on the allowed side of this one.
    fn admits(self, other: Self) -> bool {
        compare(other.number, self.how, self.number)
    }
}

/// Finds `a > 9 AND a < 1`.
fn empty_range(parts: &[Tree]) -> Option<String> {
    let mut ranges = BTreeMap::new();
    parts.iter().filter_map(range).find_map(|(name, ends)| {
        let tightest = ranges.entry(name).or_insert(ends);
        for (old, new) in tightest.iter_mut().zip(ends) {
            *old = match (*old, new) {
                (Some(old), Some(new)) if !old.admits(new) => Some(old),
                (old, new) => new.or(old),
            };
        }
        let (low, high) = tightest[0].zip(tightest[1])?;
        let is_empty = !low.admits(high) || !high.admits(low);
        is_empty.then(|| format!("has bounds for {} that no number fits", shown(name)))
    })
}

/// The field that a term compares with numbers, and the lower and upper end that it sets.
fn range(term: &Tree) -> Option<(&FieldName, [Option<RangeEnd<'_>>; 2])> {
    use Comparison::{Equal, Greater, GreaterOrEqual, Less, LessOrEqual, NotEqual};
    let (field, how, low, high) = match term {
        // It includes both ends, as `=` does.
        Tree::Between(parts) => (&parts[0], Equal, &parts[1], &parts[2]),
        Tree::Compare(how, sides) => match &**sides {
            [number @ Tree::Literal(_), field] => (field, how.mirrored(), number, number),
            [field, number] => (field, *how, number, number),
        },
        _ => return None,
    };
    let Tree::Field(name) = field else {
        return None;
    };
    let ends = match how {
        Greater | GreaterOrEqual => [RangeEnd::at(how, low), None],
        Less | LessOrEqual => [None, RangeEnd::at(how, high)],
        Equal => [
            RangeEnd::at(GreaterOrEqual, low),
            RangeEnd::at(LessOrEqual, high),
        ],
        NotEqual => return None,
    };
    Some((name, ends))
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
