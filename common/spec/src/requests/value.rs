//! The values in requests. Each has the same syntax in a flag and in a JSON string.

use std::{any::Any, fmt::Display, num::ParseIntError, str::FromStr};

use rowen_api::v1;
use rowen_state::model::LeaseKind;
use schemars::JsonSchema;
use serde::{Deserialize, Deserializer};

use crate::{Moment, arguments::is_no_limit, counts};

/// Defines a type that `$parse` reads from text.
macro_rules! text_value {
    ($(#[$attribute:meta])* $visibility:vis $name:ident($inner:ty), $parse:expr) => {
        $(#[$attribute])*
        #[derive(Clone, Debug)]
        $visibility struct $name($visibility $inner);

        impl std::str::FromStr for $name {
            type Err = String;

            fn from_str(text: &str) -> Result<Self, String> {
                let parse: fn(&str) -> Result<$inner, String> = $parse;
                parse(text).map($name)
            }
        }

        impl<'de> serde::Deserialize<'de> for $name {
            fn deserialize<D: serde::Deserializer<'de>>(field: D) -> Result<Self, D::Error> {
                String::deserialize(field)?.parse().map_err(serde::de::Error::custom)
            }
        }

        impl schemars::JsonSchema for $name {
            fn inline_schema() -> bool {
                true
            }

            fn schema_name() -> std::borrow::Cow<'static, str> {
                String::schema_name()
            }

            fn json_schema(schemas: &mut schemars::SchemaGenerator) -> schemars::Schema {
                String::json_schema(schemas)
            }
        }
    };
}
pub(super) use text_value;

text_value! {
    /// A duration in milliseconds.
    #[derive(Copy, Default)]
    pub(super) Span(u64), |text| Ok(crate::duration(text)?.as_millis() as u64)
}
text_value! {
    /// A point in time.
    pub Time(Moment), crate::moment
}
text_value!(pub(super) Shape(Option<v1::GuaranteedShape>), crate::shape);

/// The protocol uses 0 for an absent duration.
pub(super) fn ms(span: Option<Span>) -> u64 {
    span.unwrap_or_default().0
}

/// The protocol uses 0 for an absent time.
pub(super) fn unix_ms(time: Option<Time>) -> u64 {
    time.map_or(0, |time| time.0.unix_ms)
}

// A setting that `none` in a flag, or null in JSON, removes.
#[derive(Clone, Copy, Debug, Deserialize, JsonSchema)]
#[serde(transparent)]
pub(super) struct Setting<T>(pub(super) Option<T>);

impl<T> Default for Setting<T> {
    fn default() -> Self {
        Setting(None)
    }
}

impl<T: FromStr<Err: Display + 'static>> FromStr for Setting<T> {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let no_count = || format!("{}; use a number such as 8, or `none`", counts::cause(text));
        match text.parse::<T>() {
            Ok(_) if counts::has_plus(text) => Err(no_count()),
            Ok(value) => Ok(Setting((text != "none").then_some(value))),
            // A queue or a tenant can have the name `unlimited`, so a valid value takes precedence.
            Err(_) if is_no_limit(text) => Ok(Setting(None)),
            Err(error) if (&error as &dyn Any).is::<ParseIntError>() => Err(no_count()),
            Err(error) => Err(error.to_string()),
        }
    }
}

pub(super) fn limit(setting: Option<Setting<u64>>) -> Option<v1::Limit> {
    setting.map(|Setting(value)| v1::Limit { value })
}

pub(super) fn gpus(text: &str) -> Result<Setting<u64>, String> {
    if text.eq_ignore_ascii_case("all") { Ok(Setting(None)) } else { text.parse() }
}

pub(super) fn rate(text: &str) -> Result<Setting<u64>, String> {
    super::limits::per_minute(text).map(|limit| Setting(limit.value))
}

pub(super) fn lease_kind(text: &str) -> Result<String, String> {
    let kind = text.parse::<LeaseKind>();
    kind.map(|kind| kind.as_str().to_owned()).map_err(|error| error.to_string())
}

/// Reads null as the default value, whereas an omitted field is `None`.
pub(super) fn cleared<'de, D: Deserializer<'de>, T: Deserialize<'de> + Default>(
    field: D,
) -> Result<Option<T>, D::Error> {
    Ok(Some(Option::deserialize(field)?.unwrap_or_default()))
}

/// A generated client would send `"default": null`, and so remove every setting that its user did not specify.
pub(super) fn without_defaults(schema: &mut schemars::Schema) {
    let properties = schema.get_mut("properties").and_then(|all| all.as_object_mut());
    for property in properties.into_iter().flat_map(|all| all.values_mut()) {
        property.as_object_mut().map(|property| property.remove("default"));
    }
}

/// Changes a field if the request has a value for it.
pub(super) fn set<T, N>(field: &mut T, new: Option<N>, convert: impl FnOnce(N) -> T) {
    if let Some(new) = new {
        *field = convert(new);
    }
}

/// A list of members. It is empty if it has only the word `empty`.
pub(super) fn member_list(names: Vec<String>, empty: &str) -> v1::MemberList {
    let names = Vec::from_iter(names.iter().map(|name| name.trim().to_owned()));
    let is_empty = matches!(&names[..], [only] if only.eq_ignore_ascii_case(empty));
    v1::MemberList { names: if is_empty { Vec::new() } else { names } }
}
