//! Handles the operator commands that cordon, drain and undrain a node.

use crate::{
    Cluster,
    model::{
        Answer, NodeId, Outcome, Reply,
        reasons::{Absent, Out, Refusal, Why},
        rules::clip,
    },
    scheduler::{
        fillers::MoveCause,
        guests::VisitStage,
        nodes::{Duty, Owner, StopReason},
    },
};

impl Cluster {
    pub(crate) fn cordon_node(
        &mut self,
        id: NodeId,
        reason: &str,
        outcome: &mut Outcome,
    ) -> Answer {
        self.set_duty(id, Duty::Cordoned, reason)?;
        self.release_holds_on(id, Out::Cordoned, outcome);
        Ok(Reply::Done)
    }

    pub(crate) fn drain_node(&mut self, id: NodeId, reason: &str, outcome: &mut Outcome) -> Answer {
        self.set_duty(id, Duty::Draining, reason)?;
        self.release_holds_on(id, Out::Drained, outcome);
        let node = self.nodes.get(id).expect("set_duty found it");
        for owner in node.owners() {
            match self.allocations.get(owner).map(|allocation| allocation.owner) {
                Some(Owner::Gang { job, .. }) => {
                    let why = Why::NodeOut { node: id, how: Out::Drained };
                    self.stop_gang(job, StopReason::NodeDrained, &why, outcome);
                }
                Some(Owner::Instance { .. }) => {
                    self.drain_instance(owner, MoveCause::NodeDrained, outcome)
                }
                None => {}
            }
        }
        Ok(Reply::Done)
    }

    pub(crate) fn undrain_node(&mut self, id: NodeId) -> Answer {
        self.set_duty(id, Duty::InService, "")?;
        self.clear_of_blame(id);
        if self.nodes.get(id).is_some_and(|node| node.visit_stage() < Some(VisitStage::Ending)) {
            self.undrain_instances(id);
        }
        Ok(Reply::Done)
    }

    fn set_duty(&mut self, id: NodeId, duty: Duty, reason: &str) -> Result<(), Refusal> {
        self.duty_changes(id, duty, reason);
        let node = self.nodes.get_mut(id).ok_or(Absent::Node(id))?;
        (node.duty, node.set_aside) = (duty, None);
        node.reason = clip(reason.to_owned());
        Ok(())
    }

    /// A node that can take nothing new cannot be held for a gang, nor be a spare of one.
    pub(crate) fn release_holds_on(&mut self, id: NodeId, how: Out, outcome: &mut Outcome) {
        self.drop_spare(id);
        let why = Why::NodeOut { node: id, how };
        for job in self.pending_on(id) {
            self.release_hold(job, &why, outcome);
        }
    }
}
