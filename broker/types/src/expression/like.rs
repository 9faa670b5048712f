//! Patterns of `LIKE`. A mismatch goes back to the latest `%` only, so the work is at most the
//! product of both lengths.

use alloc::vec::Vec;

pub(super) struct LikePattern(Vec<LikePart>);

#[derive(Clone, Copy, PartialEq, Eq)]
enum LikePart {
    Exact(char),
    One,
    Many,
}

impl LikePattern {
    /// `None` if the pattern ends with its escape character.
    pub(super) fn new(pattern: &str, escape: Option<char>) -> Option<Self> {
        let (mut parts, mut chars) = (Vec::new(), pattern.chars());
        while let Some(next) = chars.next() {
            parts.push(match next {
                _ if Some(next) == escape => LikePart::Exact(chars.next()?),
                '%' => LikePart::Many,
                '_' => LikePart::One,
                _ => LikePart::Exact(next),
            });
        }
        Some(Self(parts))
    }

    /// `None` if the steps run out.
    pub(super) fn matches(&self, text: &str, steps: &mut usize) -> Option<bool> {
        let (mut parts, mut chars) = (self.0.as_slice(), text.chars());
        let mut retry = None;
        loop {
            *steps = steps.checked_sub(1)?;
            let fits = match parts.split_first() {
                Some((LikePart::Many, [])) => return Some(true),
                Some((LikePart::Many, rest)) => {
                    (parts, retry) = (rest, Some((rest, chars.clone())));
                    true
                }
                Some((part, rest)) => {
                    let Some(next) = chars.next() else {
                        return Some(false);
                    };
                    parts = rest;
                    *part == LikePart::One || *part == LikePart::Exact(next)
                }
                None if chars.as_str().is_empty() => return Some(true),
                None => false,
            };
            if !fits {
                let Some((rest, from)) = &mut retry else {
                    return Some(false);
                };
                from.next();
                (parts, chars) = (*rest, from.clone());
            }
        }
    }
}
