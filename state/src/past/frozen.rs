//! Defines the stored formats of older cluster versions. Each type is declared as a list of fields, from which
//! [`frozen!`] generates the type and its conversions to and from the next version.

use std::{collections::BTreeMap, sync::Arc};

use imbl::OrdSet;

use crate::{
    model::{AllocationId, FillerId, GpuMask, JobId, NodeId, QueueId, ReplicaId, ReservationId},
    scheduler::{
        fillers::FillerEvent,
        jobs::AttemptNodes,
        nodes::{Task, Tasks},
        steps::JobStep,
    },
};

/// A type of an older version that can be converted to its successor in the next version.
pub(crate) trait Frozen<Next>: Sized {
    /// Converts a value of the next version. `None`: it cannot be expressed in this version.
    fn of(next: Next) -> Option<Self>;

    /// Converts the value to the next version.
    fn next(self) -> Next;
}

/// Defines types of one version. `next` is the module with those of the version after it, which have equal names.
///
/// What the next version has added stands after `later`. A new field stands there with the only value that it can have
/// in this version. That may be computed from the other fields. Of a new variant only the name stands there. If a field
/// has another type in the next version, give it a type of its own here, and implement [`Frozen`] for that by hand.
macro_rules! frozen {
    (next: $next:ident;) => {};
    (
        next: $next:ident;
        struct $name:ident { $($field:ident: $type:ty),* $(,)? }
        later { $($new:ident: $before:expr),* $(,)? }
        $($rest:tt)*
    ) => {
        #[derive(Clone, PartialEq, serde::Serialize, rowen_derive::Deserialize)]
        pub(crate) struct $name { $(pub(crate) $field: $type),* }

        impl $crate::past::frozen::Frozen<$next::$name> for $name {
            fn of(next: $next::$name) -> Option<Self> {
                let $next::$name { $($field,)* $($new,)* } = next;
                $(if $new != $before { return None; })*
                Some($name { $($field: $crate::past::frozen::Frozen::of($field)?),* })
            }

            fn next(self) -> $next::$name {
                let $name { $($field),* } = self;
                $(let $new = $before;)*
                $next::$name { $($field: $crate::past::frozen::Frozen::next($field),)* $($new,)* }
            }
        }

        $crate::past::frozen::frozen! { next: $next; $($rest)* }
    };
    (
        next: $next:ident;
        enum $name:ident {
            $($variant:ident $(($inner:ty))? $({ $($field:ident: $type:ty),* $(,)? })?),* $(,)?
        }
        later { $($new:ident),* $(,)? }
        $($rest:tt)*
    ) => {
        #[derive(Clone, PartialEq, serde::Serialize, rowen_derive::Deserialize)]
        pub(crate) enum $name { $($variant $(($inner))? $({ $($field: $type),* })?),* }

        impl $crate::past::frozen::Frozen<$next::$name> for $name {
            fn of(next: $next::$name) -> Option<Self> {
                Some(match next {
                    $($next::$name::$variant
                        $(($crate::past::frozen::bind!(inner: $inner)))? $({ $($field),* })? =>
                        $name::$variant
                        $((<$inner as $crate::past::frozen::Frozen<_>>::of(inner)?))?
                        $({ $($field: $crate::past::frozen::Frozen::of($field)?),* })?,)*
                    $($next::$name::$new { .. } => return None,)*
                })
            }

            fn next(self) -> $next::$name {
                match self {
                    $($name::$variant
                        $(($crate::past::frozen::bind!(inner: $inner)))? $({ $($field),* })? =>
                        $next::$name::$variant
                        $((<$inner as $crate::past::frozen::Frozen<_>>::next(inner)))?
                        $({ $($field: $crate::past::frozen::Frozen::next($field)),* })?,)*
                }
            }
        }

        $crate::past::frozen::frozen! { next: $next; $($rest)* }
    };
    // The next version has added nothing.
    (next: $next:ident; $kind:tt $name:ident { $($body:tt)* } $($rest:tt)*) => {
        $crate::past::frozen::frozen! { next: $next; $kind $name { $($body)* } later {} $($rest)* }
    };
}

/// Gives a name to what is inside a variant. The type is not used: it is only there because a macro repeats a part for
/// each variable that stands in it.
macro_rules! bind {
    ($name:ident: $type:ty) => {
        $name
    };
}

/// Types that two versions share. They need no conversion.
macro_rules! same {
    ($($type:ty),* $(,)?) => {$(
        impl $crate::past::frozen::Frozen<$type> for $type {
            fn of(next: $type) -> Option<Self> {
                Some(next)
            }

            fn next(self) -> $type {
                self
            }
        }
    )*};
}

pub(crate) use {bind, frozen, same};

same! {
    bool, u8, u16, u32, u64, u128, i32, String, [u8; 32], [u16; 4], [u64; 4], [u128; 4],
    AllocationId, AttemptNodes, FillerEvent, FillerId, GpuMask, JobId, JobStep,
    NodeId, QueueId, ReplicaId, ReservationId, crate::scheduler::jobs::Mail,
}

impl<Next, Old: Frozen<Next>> Frozen<Option<Next>> for Option<Old> {
    fn of(next: Option<Next>) -> Option<Self> {
        next.map_or(Some(None), |next| Old::of(next).map(Some))
    }

    fn next(self) -> Option<Next> {
        self.map(Old::next)
    }
}

impl<Next, Old: Frozen<Next>> Frozen<Vec<Next>> for Vec<Old> {
    fn of(next: Vec<Next>) -> Option<Self> {
        next.into_iter().map(Old::of).collect()
    }

    fn next(self) -> Vec<Next> {
        self.into_iter().map(Old::next).collect()
    }
}

impl<Old: Frozen<Task>> Frozen<Tasks> for Vec<Old> {
    fn of(next: Tasks) -> Option<Self> {
        next.iter().cloned().map(Old::of).collect()
    }

    fn next(self) -> Tasks {
        self.into_iter().map(Old::next).collect()
    }
}

impl Frozen<OrdSet<AllocationId>> for Vec<AllocationId> {
    fn of(next: OrdSet<AllocationId>) -> Option<Self> {
        Some(next.into_iter().collect())
    }

    fn next(self) -> OrdSet<AllocationId> {
        self.into_iter().collect()
    }
}

impl<Key: Ord, Next, Old: Frozen<Next>> Frozen<BTreeMap<Key, Next>> for BTreeMap<Key, Old> {
    fn of(next: BTreeMap<Key, Next>) -> Option<Self> {
        next.into_iter().map(|(key, next)| Some((key, Old::of(next)?))).collect()
    }

    fn next(self) -> BTreeMap<Key, Next> {
        self.into_iter().map(|(key, old)| (key, old.next())).collect()
    }
}

impl<Next: Clone, Old: Frozen<Next> + Clone> Frozen<Arc<Next>> for Arc<Old> {
    fn of(next: Arc<Next>) -> Option<Self> {
        Old::of(Arc::unwrap_or_clone(next)).map(Arc::new)
    }

    fn next(self) -> Arc<Next> {
        Arc::new(Arc::unwrap_or_clone(self).next())
    }
}

impl<NextA, NextB, A: Frozen<NextA>, B: Frozen<NextB>> Frozen<(NextA, NextB)> for (A, B) {
    fn of((a, b): (NextA, NextB)) -> Option<Self> {
        Some((A::of(a)?, B::of(b)?))
    }

    fn next(self) -> (NextA, NextB) {
        (self.0.next(), self.1.next())
    }
}

impl<NextA, NextB, A: Frozen<NextA>, B: Frozen<NextB>> Frozen<Result<NextA, NextB>>
    for Result<A, B>
{
    fn of(next: Result<NextA, NextB>) -> Option<Self> {
        match next {
            Ok(next) => A::of(next).map(Ok),
            Err(next) => B::of(next).map(Err),
        }
    }

    fn next(self) -> Result<NextA, NextB> {
        self.map(A::next).map_err(B::next)
    }
}
