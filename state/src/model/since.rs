//! Marks a stored field with the cluster version that introduced it.
//!
//! Serde cannot pass a parameter to a derived implementation, so [`crate::model::codec`] sets the version for the duration of
//! each call with [`in_version`]. The value never outlives that call, so the result depends only on its arguments.

use std::{
    cell::Cell,
    ops::{Deref, DerefMut},
};

use serde::{Deserialize, Deserializer, Serialize, Serializer, ser::Error};

use crate::model::READS_VERSION;

/// A field that cluster version `VERSION` added to a stored type.
///
/// In an older version the field takes no bytes and is read as its default. Writing any other value there is an error,
/// so guard the code that sets the field with a [`crate::model::Feature`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Since<const VERSION: u32, T>(pub T);

thread_local! {
    /// The cluster version that is being read or written.
    static CURRENT: Cell<u32> = const { Cell::new(READS_VERSION) };
    /// The version of the field that could not be written.
    static NEEDED: Cell<Option<u32>> = const { Cell::new(None) };
}

/// Runs `work`, which reads or writes values in the format of `version`. Also returns the version of a field that
/// could not be written, if there was one.
pub(crate) fn in_version<R>(version: u32, work: impl FnOnce() -> R) -> (R, Option<u32>) {
    struct Restore(u32);
    impl Drop for Restore {
        fn drop(&mut self) {
            CURRENT.set(self.0);
        }
    }
    let _restore = Restore(CURRENT.replace(version));
    (work(), NEEDED.take())
}

impl<const VERSION: u32, T: Serialize + Default + PartialEq> Serialize for Since<VERSION, T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if CURRENT.get() >= VERSION {
            return self.0.serialize(serializer);
        }
        if self.0 == T::default() {
            return serializer.serialize_unit();
        }
        NEEDED.set(Some(VERSION));
        Err(S::Error::custom(format_args!("a field needs cluster version {VERSION}")))
    }
}

impl<'de, const VERSION: u32, T: Deserialize<'de> + Default> Deserialize<'de>
    for Since<VERSION, T>
{
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        if CURRENT.get() >= VERSION {
            return T::deserialize(deserializer).map(Since);
        }
        <()>::deserialize(deserializer).map(|()| Since::default())
    }
}

impl<const VERSION: u32, T> From<T> for Since<VERSION, T> {
    fn from(value: T) -> Self {
        Since(value)
    }
}

impl<const VERSION: u32, T> Deref for Since<VERSION, T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0
    }
}

impl<const VERSION: u32, T> DerefMut for Since<VERSION, T> {
    fn deref_mut(&mut self) -> &mut T {
        &mut self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::codec::{self, Body, CodecError, Kind, Stored};

    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    struct Line {
        first: u8,
        added: Since<4, u8>,
        last: u8,
    }

    impl Stored for Line {
        const KIND: Kind = Kind::Archive;

        fn write(self, _: u8, body: Body) -> Result<Vec<u8>, CodecError> {
            body.put(&self)
        }

        fn read(schema: u8, body: &[u8]) -> Result<Line, CodecError> {
            codec::take(Kind::Archive, schema, body)
        }
    }

    fn line(added: u8) -> Line {
        Line { first: 1, added: Since(added), last: 9 }
    }

    #[test]
    fn a_field_has_bytes_only_from_its_version_on() {
        for (version, added, body) in [(3, 0, &[1, 9][..]), (4, 0, &[1, 0, 9]), (4, 5, &[1, 5, 9])]
        {
            let bytes = codec::encode(version, line(added)).unwrap();
            assert_eq!(&bytes[4..], body);
            assert_eq!(codec::decode(&bytes), Ok(line(added)));
            let mut hashed = Vec::new();
            codec::canonical_in(version, &line(added), &mut hashed);
            assert_eq!(hashed, body);
        }
    }

    #[test]
    fn an_older_version_rejects_any_value_but_the_default() {
        assert_eq!(codec::encode(3, line(5)), Err(CodecError::Older { version: 3, needs: 4 }));
        assert!(codec::encode(3, line(0)).is_ok(), "the failure must not affect the next call");
    }
}
