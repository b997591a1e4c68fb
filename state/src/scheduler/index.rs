//! Indexes that are derived from the state, and the data structures that hold them.

pub(crate) mod counts;
pub(crate) mod cpu_room;
pub(crate) mod derived;
pub(crate) mod gangs;
pub(crate) mod instances;
pub(crate) mod mix;
pub(crate) mod node_capacity;

pub use self::counts::{Columns, Count};
pub use self::cpu_room::CpuRoom;
pub use self::mix::Mix;
pub use self::node_capacity::{Beside, End, Evictable, Host, Room, Rooms};
