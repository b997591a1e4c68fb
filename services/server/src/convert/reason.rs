//! Converts reasons, for example why a job is waiting or has ended.

use rowen_api::v1::{self, reason_field::Value};
use rowen_state::{Field, Told};

/// The code and the values of a reason, for programs. `None`: there is no reason to give.
pub(crate) fn reason_to_proto(told: &Told) -> Option<v1::Reason> {
    let value = |field: &Field| match field {
        Field::Number(number) => Value::Number(*number),
        Field::Text(text) => Value::Text(text.clone()),
        Field::Numbers(numbers) => Value::Numbers(v1::Numbers { numbers: numbers.clone() }),
    };
    let fields = told.fields.iter().map(|(name, field)| v1::ReasonField {
        name: (*name).to_owned(),
        value: Some(value(field)),
    });
    (!told.code.is_empty()).then(|| v1::Reason {
        code: told.code.to_owned(),
        event: told.event.to_owned(),
        fields: fields.collect(),
    })
}
