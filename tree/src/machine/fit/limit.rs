//! The fan-out limit of a node, and the shedding of children beyond it.

use std::time::Instant;

use crate::{ChildLimit, Context, ShedReason, machine::Tree};

impl Tree {
    /// The maximum number of children on this track. Both the uplink's bandwidth and the origin's limit apply.
    #[must_use]
    pub fn children_max(&self) -> u16 {
        match self.shape.load.child_limit {
            Some(ChildLimit::Banned) => 0,
            Some(ChildLimit::Everywhere(most)) => self.fit.fitting.min(most.saturating_add(self.extra_leaves())),
            None if self.shape.is_told_to_chain() => self.fit.fitting.min(1),
            None => self.fit.fitting,
        }
    }

    /// The child limit for new joins. Until this node has its own limit or measurement, it assumes its ancestors' uplink.
    pub(crate) fn admitted_max(&self) -> u16 {
        let most = self.children_max().min(self.cautious_max());
        let has_own_limit = self.fit.fitting < u16::MAX || self.shape.uplink.is_some();
        match self.shape.load.uplink {
            // Allow one child at least: a node can forward what it receives, however slow its ancestors are.
            Some(inherited) if !has_own_limit => most.min(self.shape.load.fitting_into(inherited).max(1)),
            _ => most,
        }
    }

    /// Applies a new limit: the node's uplink carries `children_max` children of this track.
    pub(crate) fn on_fit(&mut self, now: Instant, cx: &mut Context<'_>, children_max: u16, uplink: Option<u64>) {
        self.fit.fitting = children_max;
        if self.shape.uplink != uplink {
            self.shape.uplink = uplink;
            // The remaining children must know the limit before the shed children ask to join them.
            self.send_heartbeat_round(now);
        }
        self.fit_children(now, cx);
    }

    /// Sheds the children beyond the limit, or lets shed (told to find another parent) children stay if there is room again.
    pub(crate) fn fit_children(&mut self, now: Instant, cx: &mut Context<'_>) {
        let staying = self.children.staying();
        let most = self.children_max();
        if staying <= most {
            return self.children.keep_shed_for(ShedReason::Link, usize::from(most - staying));
        }
        if most == 1 && self.shape.is_chain() {
            self.shed_into_chain(now, cx);
        } else {
            self.shed_to_planned_places(now, cx, usize::from(staying - most));
        }
    }
}
