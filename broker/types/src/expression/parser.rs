//! Parses a selector by recursive descent, and refuses operands whose type can never fit.

use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;
use alloc::vec::{IntoIter, Vec};

use super::like::LikePattern;
use super::token::{self, SelectorToken};
use super::tree::{Arithmetic, Comparison, Tree, ValueType};
use super::{ExpressionError, FieldName, FieldValue};

/// Upper bound of nested parentheses, functions, signs and `NOT`. It bounds the stack.
const DEPTH_MAX: usize = 32;
const COMPARISONS: [(&str, Comparison); 6] = [
    ("=", Comparison::Equal),
    ("<>", Comparison::NotEqual),
    ("<", Comparison::Less),
    ("<=", Comparison::LessOrEqual),
    (">", Comparison::Greater),
    (">=", Comparison::GreaterOrEqual),
];
const SUMS: [(&str, Arithmetic); 2] = [("+", Arithmetic::Add), ("-", Arithmetic::Subtract)];
const PRODUCTS: [(&str, Arithmetic); 3] = [
    ("*", Arithmetic::Multiply),
    ("/", Arithmetic::Divide),
    ("%", Arithmetic::Remainder),
];

type Parse<T = Tree> = Result<T, ExpressionError>;

pub(super) fn parse(text: &str) -> Parse {
    let mut parser = SelectorParser {
        text,
        tokens: token::split(text)?.into_iter(),
        depth: 0,
        is_in_any: false,
    };
    let start = parser.at();
    let tree = parser.or()?;
    if parser.peek().is_some() {
        return Err(parser.error(parser.at(), "expected an operator or the end"));
    }
    parser.check(start, tree, ValueType::Condition)
}

struct SelectorParser<'a> {
    text: &'a str,
    tokens: IntoIter<(usize, SelectorToken<'a>)>,
    depth: usize,
    is_in_any: bool,
}

impl<'a> SelectorParser<'a> {
    fn or(&mut self) -> Parse {
        self.joined("OR", Self::and, Tree::Or)
    }

    fn and(&mut self) -> Parse {
        self.joined("AND", Self::negation, Tree::And)
    }

    fn joined(
        &mut self,
        word: &str,
        part: fn(&mut Self) -> Parse,
        join: fn(Vec<Tree>) -> Tree,
    ) -> Parse {
        let (start, first) = (self.at(), part(self)?);
        let mut all = Vec::new();
        while self.eat(word) {
            all.push(self.typed(ValueType::Condition, part)?);
        }
        if all.is_empty() {
            return Ok(first);
        }
        all.insert(0, self.check(start, first, ValueType::Condition)?);
        Ok(join(all))
    }

    fn negation(&mut self) -> Parse {
        if !self.eat("NOT") {
            return self.comparison();
        }
        let inner = self.nested(|it| it.typed(ValueType::Condition, Self::negation))?;
        Ok(Tree::Not(Box::new(inner)))
    }

    fn comparison(&mut self) -> Parse {
        let (start, left) = (self.at(), self.sum()?);
        let Some(comparison) = self.one_of(&COMPARISONS) else {
            return self.predicate(start, left);
        };
        let sides = match comparison {
            Comparison::Equal | Comparison::NotEqual => [left, self.sum()?],
            _ => [
                self.check(start, left, ValueType::Number)?,
                self.typed(ValueType::Number, Self::sum)?,
            ],
        };
        Ok(Tree::Compare(comparison, Box::new(sides)))
    }

    /// Parses `IS`, `BETWEEN`, `IN` or `LIKE`, if one follows the operand that begins at `start`.
    fn predicate(&mut self, start: usize, left: Tree) -> Parse {
        let (tests_null, is_negated) = (self.eat("IS"), self.eat("NOT"));
        let tree = if tests_null {
            self.require("NULL")?;
            Tree::IsNull(Box::new(left))
        } else if self.eat("BETWEEN") {
            let left = self.check(start, left, ValueType::Number)?;
            let low = self.typed(ValueType::Number, Self::sum)?;
            self.require("AND")?;
            let all = Box::new([left, low, self.typed(ValueType::Number, Self::sum)?]);
            return Ok(match is_negated {
                true => Tree::Outside(all),
                false => Tree::Between(all),
            });
        } else if self.eat("IN") {
            let left = self.check(start, left, ValueType::Text)?;
            Tree::In(Box::new(left), self.texts()?)
        } else if self.eat("LIKE") {
            let left = self.check(start, left, ValueType::Text)?;
            Tree::Like(Box::new(left), self.pattern()?)
        } else if is_negated {
            return Err(self.error(self.at(), "expected BETWEEN, IN or LIKE"));
        } else {
            left
        };
        Ok(match is_negated {
            true => Tree::Not(Box::new(tree)),
            false => tree,
        })
    }

    fn texts(&mut self) -> Parse<Vec<String>> {
        self.require("(")?;
        let mut all = Vec::from([self.text()?]);
        while self.eat(",") {
            all.push(self.text()?);
        }
        self.require(")")?;
        all.sort_unstable();
        Ok(all)
    }

    fn pattern(&mut self) -> Parse<LikePattern> {
        let (start, pattern, mut escape) = (self.at(), self.text()?, None);
        if self.eat("ESCAPE") {
            let (at, text) = (self.at(), self.text()?);
            let one = text.parse::<char>();
            escape = Some(one.map_err(|_| self.error(at, "expected one character"))?);
        }
        LikePattern::new(&pattern, escape)
            .ok_or_else(|| self.error(start, "the pattern ends with its escape character"))
    }

    fn text(&mut self) -> Parse<String> {
        match (self.at(), self.tokens.next()) {
            (_, Some((_, SelectorToken::Text(text)))) => Ok(text),
            (at, _) => Err(self.error(at, "expected a text in single quotes")),
        }
    }

    fn sum(&mut self) -> Parse {
        self.computed(&SUMS, |it| it.computed(&PRODUCTS, Self::signed))
    }

    fn computed(&mut self, known: &[(&str, Arithmetic)], part: fn(&mut Self) -> Parse) -> Parse {
        let (start, first) = (self.at(), part(self)?);
        let mut rest = Vec::new();
        while let Some(operator) = self.one_of(known) {
            rest.push((operator, self.typed(ValueType::Number, part)?));
        }
        if rest.is_empty() {
            return Ok(first);
        }
        rest.shrink_to_fit();
        let first = self.check(start, first, ValueType::Number)?;
        Ok(Tree::Compute(Box::new(first), rest))
    }

    fn signed(&mut self) -> Parse {
        let sign = self.one_of(&[("+", 1_i8), ("-", -1)]);
        if let Some(SelectorToken::Number(text)) = self.peek() {
            let wrong = || self.error(self.at(), "this number is malformed or too large");
            let number = token::number(text, sign.unwrap_or(1)).ok_or_else(wrong)?;
            self.tokens.next();
            return Ok(Tree::Literal(number));
        }
        let Some(sign) = sign else {
            return self.operand();
        };
        let inner = self.nested(|it| it.typed(ValueType::Number, Self::signed))?;
        let factor = Tree::Literal(FieldValue::Integer(sign.into()));
        let product = Vec::from([(Arithmetic::Multiply, factor)]);
        Ok(Tree::Compute(Box::new(inner), product))
    }

    fn operand(&mut self) -> Parse {
        let at = self.at();
        Ok(match self.tokens.next().map(|(_, token)| token) {
            Some(SelectorToken::Text(text)) => Tree::Literal(FieldValue::Text(text.into())),
            Some(SelectorToken::Fixed("TRUE")) => Tree::Literal(FieldValue::Boolean(true)),
            Some(SelectorToken::Fixed("FALSE")) => Tree::Literal(FieldValue::Boolean(false)),
            Some(SelectorToken::Fixed("NULL")) => {
                return Err(self.error(at, "NULL is no value; write IS NULL or IS NOT NULL"));
            }
            Some(SelectorToken::Fixed("(")) => self.enclosed(Self::or)?,
            Some(SelectorToken::QuotedName(name)) => Tree::Field(FieldName::Header(name.into())),
            Some(SelectorToken::Word(word)) => self.named(at, word)?,
            _ => return Err(self.error(at, "expected a name or a value")),
        })
    }

    /// A field, or the call of a function. The names of functions are no keywords.
    fn named(&mut self, at: usize, word: &str) -> Parse {
        if !self.eat("(") {
            let refused = || self.error(at, format!("a selector cannot use {word}"));
            FieldName::of(word).map(Tree::Field).ok_or_else(refused)
        } else if word.eq_ignore_ascii_case("LOWER") {
            let inner = self.enclosed(|it| it.typed(ValueType::Text, Self::operand))?;
            Ok(Tree::Lower(Box::new(inner)))
        } else if !word.eq_ignore_ascii_case("ANY") {
            Err(self.error(at, "the only functions are ANY and LOWER"))
        } else if self.is_in_any {
            Err(self.error(at, "ANY cannot be nested"))
        } else {
            self.enclosed(Self::any)
        }
    }

    fn any(&mut self) -> Parse {
        let at = self.at();
        let Tree::Field(name) = self.operand()? else {
            return Err(self.error(at, "expected a name"));
        };
        self.require(",")?;
        self.is_in_any = true;
        let condition = self.typed(ValueType::Condition, Self::or)?;
        self.is_in_any = false;
        Ok(Tree::Any(name, Box::new(condition)))
    }

    /// Parses the content of parentheses, and the closing one.
    fn enclosed(&mut self, part: fn(&mut Self) -> Parse) -> Parse {
        let tree = self.nested(part)?;
        self.require(")")?;
        Ok(tree)
    }

    fn nested(&mut self, part: fn(&mut Self) -> Parse) -> Parse {
        if self.depth == DEPTH_MAX {
            return Err(self.error(self.at(), format!("nested more than {DEPTH_MAX} deep")));
        }
        self.depth += 1;
        let tree = part(self);
        self.depth -= 1;
        tree
    }

    fn typed(&mut self, wanted: ValueType, part: fn(&mut Self) -> Parse) -> Parse {
        let (start, tree) = (self.at(), part(self)?);
        self.check(start, tree, wanted)
    }

    fn check(&self, start: usize, tree: Tree, wanted: ValueType) -> Parse {
        let reason = match wanted {
            _ if tree.value_type().is_none_or(|it| it == wanted) => return Ok(tree),
            ValueType::Condition => "expected a condition",
            ValueType::Number => "expected a number",
            ValueType::Text => "expected a text",
        };
        Err(self.error(start, reason))
    }

    fn one_of<T: Copy>(&mut self, known: &[(&str, T)]) -> Option<T> {
        known.iter().find(|it| self.eat(it.0)).map(|it| it.1)
    }

    fn require(&mut self, fixed: &str) -> Parse<()> {
        match self.eat(fixed) {
            true => Ok(()),
            false => Err(self.error(self.at(), format!("expected `{fixed}`"))),
        }
    }

    /// Takes the next token if it is this symbol or keyword.
    fn eat(&mut self, fixed: &str) -> bool {
        matches!(self.peek(), Some(SelectorToken::Fixed(next)) if *next == fixed)
            && self.tokens.next().is_some()
    }

    fn peek(&self) -> Option<&SelectorToken<'a>> {
        self.tokens.as_slice().first().map(|(_, token)| token)
    }

    /// Index of the next token's first byte.
    fn at(&self) -> usize {
        let next = self.tokens.as_slice().first();
        next.map_or(self.text.len(), |(at, _)| *at)
    }

    fn error(&self, at: usize, reason: impl Into<String>) -> ExpressionError {
        ExpressionError::new(self.text, at, reason)
    }
}
