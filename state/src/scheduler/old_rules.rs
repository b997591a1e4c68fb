//! The places where the rules of an old cluster version take over during replay. `past` implements them.

use std::collections::BTreeSet;

use crate::{
    model::{
        FillerId, JobId, Outcome, SshEnd, User,
        reasons::{Loss, Missing, Note},
    },
    scheduler::jobs::{FillerSpec, Job},
};

/// The rolling updates of versions 1 and 2.
pub(crate) trait OldRollouts {
    /// Replaces a filler's spec, and immediately stops a quarter of its instances.
    fn redeploy_as_before(&mut self, id: FillerId, spec: &FillerSpec, outcome: &mut Outcome);

    /// Gives notice to the oldest `most` instances that run an earlier specification.
    fn roll(&mut self, id: FillerId, most: usize, outcome: &mut Outcome);
}

/// The sentences that versions 1 to 3 store instead of causes.
pub(crate) trait OldWords {
    /// The message of a lost task. It is empty from version 3 on.
    fn loss_in_words<'a>(&self, how: &'a Loss) -> &'a str;

    /// The reason for the fault of a GPU that an agent does not report as healthy. It is empty from version 3 on.
    fn unfit_in_words(&self) -> String;

    /// Why an SSH server has ended, as version 3 stores it.
    fn ssh_end_in_words(&self, end: SshEnd, message: &str) -> String;

    /// A note in the form that the cluster version stores. `in_story` selects the form for the event history instead of
    /// the job's reason.
    fn worded(&self, id: JobId, note: Note, in_story: bool) -> Note;

    /// A reservation's shortfall, in the form that the cluster version stores.
    fn missing_in_words(&self, missing: Missing) -> Missing;
}

/// The users of versions 1 to 3, who have only a name.
pub(crate) trait OldUsers {
    /// The people who may have signed in before `Earlier::LoginBindings`, and who have a login, a job or a secret.
    fn earlier_logins(&self) -> BTreeSet<User>;

    /// The user of a job, whichever version has stored it.
    fn stored_user(&self, job: &Job) -> User;
}
