//! The messages for an invalid field.

use std::fmt;

use crate::model::{FieldError, Wrong};

impl fmt::Display for FieldError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.field, self.wrong)
    }
}

impl Wrong {
    /// The problem, without its fix.
    pub fn problem(&self) -> String {
        match self {
            Wrong::Range { value, unit, .. } => format!("{} is out of range", unit.words(*value)),
            Wrong::Said { problem, .. } => problem.clone(),
            Wrong::Invalid(problem) => crate::messages::problem::describe(problem, None).0,
        }
    }

    /// The fix.
    pub fn fix(&self) -> String {
        match self {
            Wrong::Range { low: 0, high, unit, .. } => {
                format!("use at most {}", unit.words(*high))
            }
            Wrong::Range { low, high, unit, .. } => {
                format!("use a value from {} to {}", unit.words(*low), unit.words(*high))
            }
            Wrong::Said { fix, .. } => fix.clone(),
            Wrong::Invalid(problem) => crate::messages::problem::describe(problem, None).1,
        }
    }
}

impl fmt::Display for Wrong {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}; {}", self.problem(), self.fix())
    }
}
