//! Reasons and errors as structured data, and their messages.

pub(crate) mod breach;
pub(crate) mod causes;
pub(crate) mod explained;
pub(crate) mod old_causes;
pub(crate) mod plan_rejection;
pub(crate) mod problem;
pub(crate) mod refusal;
pub(crate) mod roles;
pub(crate) mod teams;
pub(crate) mod why;

pub use self::breach::{Barred, Missing};
pub use self::causes::{EndCause, Obstacle, StopKind};
pub use self::explained::{Change, Constraint, Summary};
pub use self::plan_rejection::{Misfit, Rejected};
pub use self::problem::Problem;
pub use self::refusal::{Absent, Code, Counted, NoSale, Refusal};
pub use self::roles::{RoleProblem, RoleWhy};
pub use self::teams::TeamProblem;
pub use self::why::{
    Asker, Choice, DomainOf, Lack, Loss, Moment, Note, Out, PlannedStart, Start, Taken, Wait, Why,
};
