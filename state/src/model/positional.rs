//! The visitors that all stored types share. The code that `rowen_derive::Deserialize` generates calls them.
//!
//! They read fields by position, as bincode stores them, and never from a map.

use std::{any::type_name, fmt, marker::PhantomData};

use serde::{
    Deserialize, Deserializer,
    de::{DeserializeSeed, EnumAccess, Error, SeqAccess, Unexpected, VariantAccess, Visitor},
};

/// A struct, or an enum that has variants with fields.
pub(crate) trait FromFields: Sized {
    /// Reads the fields of the variant with this index. A struct ignores the index.
    fn read<'de, A: SeqAccess<'de>>(variant: usize, from: &mut A) -> Result<Self, A::Error>;
}

/// An enum.
pub(crate) trait FromVariant: Sized {
    /// The stored names of the variants, in their order.
    const NAMES: &'static [&'static str];

    /// Reads the variant with this index in [`FromVariant::NAMES`].
    fn read<'de, A: VariantAccess<'de>>(variant: usize, from: A) -> Result<Self, A::Error>;
}

/// Visits the fields of a struct, or of the variant with this index.
pub(crate) struct Fields<T>(usize, PhantomData<T>);

impl<T> Fields<T> {
    pub(crate) fn of(variant: usize) -> Self {
        Fields(variant, PhantomData)
    }
}

impl<'de, T: FromFields> Visitor<'de> for Fields<T> {
    type Value = T;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(type_name::<T>())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut from: A) -> Result<T, A::Error> {
        T::read(self.0, &mut from)
    }
}

/// Visits a struct with one unnamed field. It contains the struct's constructor.
pub(crate) struct Newtype<Inner, T>(pub(crate) fn(Inner) -> T);

impl<'de, Inner: Deserialize<'de>, T> Visitor<'de> for Newtype<Inner, T> {
    type Value = T;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(type_name::<T>())
    }

    fn visit_newtype_struct<D: Deserializer<'de>>(self, from: D) -> Result<T, D::Error> {
        Inner::deserialize(from).map(self.0)
    }
}

/// Visits an enum.
pub(crate) struct Variants<T>(PhantomData<T>);

impl<T> Variants<T> {
    pub(crate) const NEW: Self = Variants(PhantomData);
}

impl<'de, T: FromVariant> Visitor<'de> for Variants<T> {
    type Value = T;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(type_name::<T>())
    }

    fn visit_enum<A: EnumAccess<'de>>(self, from: A) -> Result<T, A::Error> {
        let (variant, from) = from.variant_seed(Index(T::NAMES))?;
        T::read(variant, from)
    }
}

/// Reads the index of one of these variants. bincode stores the index, and the check of the schemas also passes names.
struct Index(&'static [&'static str]);

impl<'de> DeserializeSeed<'de> for Index {
    type Value = usize;

    fn deserialize<D: Deserializer<'de>>(self, from: D) -> Result<usize, D::Error> {
        from.deserialize_identifier(self)
    }
}

impl Visitor<'_> for Index {
    type Value = usize;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "variant index 0 <= i < {}", self.0.len())
    }

    fn visit_u64<E: Error>(self, index: u64) -> Result<usize, E> {
        let known = usize::try_from(index).ok().filter(|index| *index < self.0.len());
        known.ok_or_else(|| E::invalid_value(Unexpected::Unsigned(index), &self))
    }

    fn visit_str<E: Error>(self, name: &str) -> Result<usize, E> {
        self.0.iter().position(|one| *one == name).ok_or_else(|| E::unknown_variant(name, self.0))
    }
}

/// Reads the next field.
pub(crate) fn field<'de, T: Deserialize<'de>, A: SeqAccess<'de>>(
    from: &mut A,
) -> Result<T, A::Error> {
    match from.next_element_seed(PhantomData) {
        Ok(Some(value)) => Ok(value),
        Ok(None) => Err(Error::custom("a field is missing")),
        Err(error) => Err(error),
    }
}

/// Reads a variant without fields, which is `value`.
pub(crate) fn unit<'de, T, A: VariantAccess<'de>>(from: A, value: T) -> Result<T, A::Error> {
    from.unit_variant().map(|()| value)
}

pub(crate) fn no_such_variant() -> ! {
    unreachable!("`Index` accepts only the enum's own variants")
}

#[cfg(test)]
mod tests {
    use serde_reflection::{Registry, Tracer, TracerConfig};

    use crate::model::{
        READS_VERSION,
        codec::{self, Kind},
    };

    /// Declares the same types with either macro.
    macro_rules! shapes {
        ($module:ident, $derive:path) => {
            mod $module {
                #[derive(Debug, serde::Serialize, $derive)]
                #[serde(rename = "Stored")]
                pub(crate) struct Record {
                    #[serde(rename = "old")]
                    pub(crate) new: Id,
                    pub(crate) shapes: Vec<Shape>,
                }

                #[derive(Debug, serde::Serialize, $derive)]
                pub(crate) struct Id(pub(crate) u8);

                #[derive(Debug, serde::Serialize, $derive)]
                #[serde(rename_all = "snake_case")]
                pub(crate) enum Shape {
                    NoFields,
                    One(Id),
                    #[serde(rename = "Pair")]
                    Two(u8, bool),
                    Named {
                        first: u8,
                        second: Option<u8>,
                    },
                }
            }
        };
    }
    shapes!(own, rowen_derive::Deserialize);
    shapes!(real, serde::Deserialize);

    fn read<T: serde::de::DeserializeOwned + std::fmt::Debug>(bytes: &[u8]) -> String {
        format!("{:?}", codec::take::<T>(Kind::Entry, READS_VERSION as u8, bytes))
    }

    #[test]
    fn values_and_errors_are_those_of_serde() {
        use real::{Id, Record, Shape};
        let named = Shape::Named { first: 4, second: Some(5) };
        let shapes = vec![Shape::NoFields, Shape::One(Id(2)), Shape::Two(3, true), named];
        let mut bytes = Vec::new();
        codec::canonical(&Record { new: Id(1), shapes }, &mut bytes);
        assert!(read::<own::Record>(&bytes).contains("Named { first: 4, second: Some(5) }"));
        for position in 0..bytes.len() {
            for byte in [0, 1, 2, 3, 4, 255, bytes[position]] {
                let mut changed = bytes.clone();
                changed[position] = byte;
                for input in [&changed[..], &changed[..position]] {
                    assert_eq!(read::<own::Record>(input), read::<Record>(input), "{input:?}");
                }
            }
        }
    }

    #[test]
    fn schemas_are_those_of_serde() {
        fn schema<Record: serde::de::DeserializeOwned, Shape: serde::de::DeserializeOwned>()
        -> Registry {
            let mut tracer = Tracer::new(TracerConfig::default());
            tracer.trace_simple_type::<Record>().unwrap();
            tracer.trace_simple_type::<Shape>().unwrap();
            tracer.registry().unwrap()
        }
        assert_eq!(schema::<own::Record, own::Shape>(), schema::<real::Record, real::Shape>());
    }
}
