//! Where children go when fewer fit than there are. They are sent away at once, and each is told whom to ask: the children
//! that stay, then those that were told before it. So a star becomes a tree in one step, without a crowd at anybody's door.

use std::{collections::BTreeMap, time::Instant};

use banyan_gossip::PeerId;

use super::{Tree, children::Child};
use crate::{Context, ShedFor, message::TRY_INSTEAD_MAX};

impl Tree {
    /// Children that are not told to go, those first that stay if not all can: who can feed others, and of those whoever
    /// feeds the most, so that the fewest move.
    fn ranked(&self, now: Instant, cx: &Context<'_>) -> Vec<Ranked> {
        // A slow uplink here says nothing of theirs.
        let best = self.uplink.max(self.load.uplink).map_or(self.fitting, |carries| self.load.fitting_into(carries));
        let each = self.own_children_max().unwrap_or(best);
        let rank = |(peer, child): (&PeerId, &Child)| {
            let row = cx.peers.live(peer);
            let fed = row.and_then(|row| row.tracks.get(&self.track)).map_or(0, |entry| entry.children);
            let feeds = self.may_feed(now, cx, peer).unwrap_or(true);
            let uplink = row.and_then(|row| row.uplink);
            let each = uplink.map_or(each, |carries| each.min(self.load.fitting_into(carries)));
            let fits = if feeds { each.min(row.map_or(each, |row| row.capacity)) } else { 0 };
            Ranked {
                feeds,
                open: child.is_open(),
                known: uplink.is_some(),
                height: child.height,
                fed,
                fits,
                peer: *peer,
            }
        };
        let mut ranked: Vec<Ranked> =
            self.children.iter().filter(|(_, child)| child.shed.is_none()).map(rank).collect();
        ranked.sort_unstable_by(|a, b| b.cmp(a));
        ranked
    }

    /// Sends so many children away, each to a place of its own as far as that is known: those that stay and those that go
    /// form a tree in which everyone feeds as many as fit here.
    pub(super) fn lay_out(&mut self, now: Instant, cx: &mut Context<'_>, over: usize) {
        let mut ranked = self.ranked(now, cx);
        let going = ranked.split_off(ranked.len().saturating_sub(over));
        let mut places = Places::default();
        ranked.iter().for_each(|staying| places.add(0, staying));
        for child in going {
            if !child.open {
                // It is told no place, so nobody can be sent after it.
                self.shed_child(now, cx, child.peer, Vec::new(), ShedFor::Link);
                continue;
            }
            let (level, named) = places.take();
            let named = if named.is_empty() { self.elsewhere(now, cx, child.peer) } else { named };
            self.shed_child(now, cx, child.peer, named, ShedFor::Link);
            places.add(level, &child);
        }
    }

    /// Those that stay if this node feeds more than fit, for others to ask; in any order.
    pub(super) fn those_that_stay(&mut self, now: Instant, cx: &Context<'_>) -> Option<Vec<PeerId>> {
        let fit = self.admitted_max();
        if self.staying() <= fit {
            return None;
        }
        let mut staying: Vec<PeerId> = self.ranked(now, cx).into_iter().map(|child| child.peer).collect();
        staying.truncate(usize::from(fit.max(1)));
        self.rng.shuffle(&mut staying);
        Some(staying)
    }

    /// Whom a child may ask that has no place here nor below: who feeds this node, and those beside it.
    fn elsewhere(&mut self, now: Instant, cx: &Context<'_>, child: PeerId) -> Vec<PeerId> {
        let Some(parent) = self.upstream.parent.as_ref() else {
            return self.try_instead(now, cx, child);
        };
        let others = parent.siblings.iter().copied().filter(|peer| *peer != child);
        std::iter::once(parent.peer).chain(others).take(TRY_INSTEAD_MAX).collect()
    }
}

/// A child, as it is compared with others.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Ranked {
    /// Whether it can feed others.
    feeds: bool,
    /// Whether its stream is open. One that is only expected may never come.
    open: bool,
    /// Whether it knows what its uplink carries.
    known: bool,
    height: u8,
    /// How many it feeds, and how many fit.
    fed: u16,
    fits: u16,
    peer: PeerId,
}

/// Places for children that are sent away, the nearest to this node first.
#[derive(Debug, Default)]
struct Places {
    /// By level, then in the order in which they were found: who is to be asked, and how many may come.
    free: BTreeMap<(usize, usize), (PeerId, u16)>,
    found: usize,
}

impl Places {
    /// Adds those that a child at this level has itself, and below those of its children that stay there: it names them.
    fn add(&mut self, level: usize, child: &Ranked) {
        let below = child.fed.min(child.fits).saturating_mul(child.fits);
        for (level, room) in [(level, child.fits.saturating_sub(child.fed)), (level + 1, below)] {
            if room > 0 {
                self.free.insert((level, self.found), (child.peer, room));
                self.found += 1;
            }
        }
    }

    /// Takes the nearest place. Returns its level and whom to ask for it, with others in case that it is gone.
    fn take(&mut self) -> (usize, Vec<PeerId>) {
        let mut named: Vec<PeerId> = Vec::new();
        for (peer, _) in self.free.values() {
            if !named.contains(peer) {
                named.push(*peer);
            }
            if named.len() == TRY_INSTEAD_MAX {
                break;
            }
        }
        let Some(mut nearest) = self.free.first_entry() else {
            return (0, named);
        };
        let level = nearest.key().0;
        nearest.get_mut().1 -= 1;
        if nearest.get().1 == 0 {
            nearest.remove();
        }
        (level + 1, named)
    }
}
