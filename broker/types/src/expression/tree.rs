//! The syntax tree of a selector. Chains of operators are lists, so only nesting adds depth.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;

use super::like::LikePattern;
use super::{EqualityTerm, FieldName, FieldValue};

pub(super) enum Tree {
    Literal(FieldValue<'static>),
    Field(FieldName),
    Not(Box<Tree>),
    And(Vec<Tree>),
    Or(Vec<Tree>),
    Compare(Comparison, Box<[Tree; 2]>),
    /// The value and its two bounds.
    Between(Box<[Tree; 3]>),
    /// `NOT BETWEEN`. JMS defines it by `<` and `>`, so it is false for a value of another type.
    Outside(Box<[Tree; 3]>),
    /// The texts are sorted.
    In(Box<Tree>, Vec<String>),
    Like(Box<Tree>, LikePattern),
    IsNull(Box<Tree>),
    /// Applies the operators from left to right.
    Compute(Box<Tree>, Vec<(Arithmetic, Tree)>),
    Lower(Box<Tree>),
    Any(FieldName, Box<Tree>),
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Comparison {
    Equal,
    NotEqual,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
}

impl Comparison {
    /// The same comparison with its sides swapped.
    pub(super) const fn mirrored(self) -> Self {
        match self {
            Self::Equal | Self::NotEqual => self,
            Self::Less => Self::Greater,
            Self::LessOrEqual => Self::GreaterOrEqual,
            Self::Greater => Self::Less,
            Self::GreaterOrEqual => Self::LessOrEqual,
        }
    }
}

#[derive(Clone, Copy)]
pub(super) enum Arithmetic {
    Add,
    Subtract,
    Multiply,
    Divide,
    Remainder,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ValueType {
    Condition,
    Number,
    Text,
}

impl Tree {
    /// `None` if the type depends on the message.
    pub(super) const fn value_type(&self) -> Option<ValueType> {
        Some(match self {
            Self::Field(_) => return None,
            Self::Literal(FieldValue::Text(_)) | Self::Lower(_) => ValueType::Text,
            Self::Literal(FieldValue::Integer(_) | FieldValue::Decimal(_)) | Self::Compute(..) => {
                ValueType::Number
            }
            _ => ValueType::Condition,
        })
    }

    pub(super) fn equality(&self) -> Option<EqualityTerm> {
        match self {
            Self::And(all) => all.iter().find_map(Self::equality),
            Self::Any(_, condition) => condition.equality(),
            Self::Compare(Comparison::Equal, sides) => match &**sides {
                [Self::Field(name), Self::Literal(value)]
                | [Self::Literal(value), Self::Field(name)] => Some(EqualityTerm {
                    name: name.clone(),
                    hash: value.digest()?,
                }),
                _ => None,
            },
            _ => None,
        }
    }
}
