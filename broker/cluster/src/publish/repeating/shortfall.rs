//! The result of a message that some of its targets have refused.

use millrace_types::{Address, Applied, ErrorCode, Refusal};

/// The number of targets that have taken a message, if none has refused it.
pub type CopyCount = Result<u32, Box<Shortfall>>;

/// Says which targets lack a message, so that it can be sent again to those alone.
#[derive(Clone, Debug)]
pub struct Shortfall {
    /// The refusal that matters most. Its outcome is that of the targets in `missing`.
    pub refusal: Refusal,
    /// The targets that have refused; empty if the refusal is of the whole publish.
    pub missing: Vec<Address>,
    /// Number of targets that have taken the message.
    pub taken: u32,
}

impl Shortfall {
    /// The refusal of one target.
    #[must_use]
    pub fn of(target: &Address, refusal: Refusal) -> Box<Self> {
        let mut one = Box::<Self>::from(refusal);
        one.missing.push(target.clone());
        one
    }

    /// The result of a message from those of two parts of its targets.
    ///
    /// # Errors
    /// If either part has a refusal.
    pub fn sum(first: CopyCount, second: CopyCount) -> CopyCount {
        match (first, second) {
            (Ok(first), Ok(second)) => Ok(first + second),
            (Err(mut all), Ok(taken)) | (Ok(taken), Err(mut all)) => {
                all.taken += taken;
                Err(all)
            }
            (Err(mut all), Err(mut more)) => {
                all.taken += more.taken;
                all.missing.append(&mut more.missing);
                if weight(&more.refusal) > weight(&all.refusal) {
                    all.refusal = more.refusal;
                }
                Err(all)
            }
        }
    }

    /// The refusal of the message as a whole, whose outcome is unknown if some target has it.
    #[must_use]
    pub fn into_refusal(self) -> Refusal {
        match self.taken {
            0 => self.refusal,
            _ => self.refusal.unknown(),
        }
    }
}

impl From<Refusal> for Box<Shortfall> {
    fn from(refusal: Refusal) -> Self {
        Self::new(Shortfall {
            refusal,
            missing: Vec::new(),
            taken: 0,
        })
    }
}

/// A doubt forbids a repetition, and a shortage asks for one. The limit of one queue, for which
/// fronts drop its copy, must hide neither.
fn weight(refusal: &Refusal) -> u8 {
    match refusal.code {
        _ if refusal.applied != Applied::No => 5,
        ErrorCode::DiskFull | ErrorCode::Overloaded => 4,
        ErrorCode::Paused => 3,
        ErrorCode::MessageTooLarge => 1,
        ErrorCode::QueueFull => 0,
        _ => 2,
    }
}
