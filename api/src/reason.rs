//! Reads the fields of a reason.

use crate::v1::{Reason, reason_field::Value};

impl Reason {
    /// The value of a field, if it is a number.
    pub fn number(&self, name: &str) -> Option<i64> {
        match self.fields.iter().find(|one| one.name == name)?.value {
            Some(Value::Number(number)) => Some(number),
            _ => None,
        }
    }
}
