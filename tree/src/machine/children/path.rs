//! Path-vector loop detection: sends the children their *root path*, all nodes from the origin down to this one. A node that
//! finds itself in its own path is in a cycle.

use banyan_gossip::PeerId;

use crate::{Context, DetachReason, Message, PATH_MAX, machine::Tree};

impl Tree {
    /// Called after every step: tells the children their root path if it has changed.
    pub(crate) fn send_path_if_changed(&mut self, cx: &mut Context<'_>) {
        let Some(source) = self.source else {
            return;
        };
        let path = self.path_of_children();
        if self.children.told_path.as_ref().is_some_and(|(of, told)| *of == source && *told == path) {
            return;
        }
        // The children would reject so long a path. Either an ancestor has moved down, or a long cycle is forming, which this
        // breaks.
        if path.len() > PATH_MAX {
            self.end_all_children(cx, DetachReason::TooDeep);
        }
        for peer in self.children.peers().collect::<Vec<_>>() {
            if cx.links.linked(&peer) {
                let backups = self.siblings_of(peer);
                self.send(peer, Message::Path { path: path.clone(), source, backups });
            }
        }
        self.children.told_path = Some((source, path));
    }

    pub(super) fn path_of_children(&self) -> Vec<PeerId> {
        let mut path = self.root_path().to_vec();
        path.push(self.me);
        path
    }
}
