//! Local followers: subscribers with a position, which read at their own pace. As `runtime/src/follower.rs`.

use banyan_gossip::TrackName;
use banyan_proto::relay::{
    Start,
    epochs::SubscriberId,
    history::{Follow, Followed, Position},
};

use crate::{queue::MS, world::World};

impl World {
    /// Follows a track from `position` on, or else from `start`. `None` if the host does not run, or is leaving.
    pub(crate) fn follow(
        &mut self,
        host: u32,
        track: &TrackName,
        position: Option<Position>,
        start: Start,
    ) -> Option<SubscriberId> {
        let now = self.instant();
        let wall_ms = self.now / MS;
        let mesh = &mut self.process(host)?.mesh;
        mesh.subscribe(now, track).ok()?;
        self.local(host, track);
        let local = self.track(host, track)?;
        let follow = Follow::join(now, wall_ms, &mut local.epochs, position, start);
        let place = follow.id();
        local.followers.insert(place, follow);
        local.leaves_if_unneeded = true;
        self.after(host);
        Some(place)
    }

    /// Up to `count` items for a follower, each with the position after it.
    pub(crate) fn read_followed(
        &mut self,
        host: u32,
        track: &TrackName,
        place: SubscriberId,
        count: usize,
    ) -> Vec<(Followed, Position)> {
        let now = self.instant();
        let mut items = Vec::new();
        if let Some(local) = self.track(host, track)
            && let Some(follow) = local.followers.get_mut(&place)
        {
            while items.len() < count
                && let Some(item) = follow.next(now, &mut local.epochs)
            {
                items.push((item, follow.position()));
            }
        }
        // The follower may have acknowledged objects.
        self.poll_acks(host, track);
        items
    }

    /// Removes a follower.
    pub(crate) fn unfollow(&mut self, host: u32, track: &TrackName, place: SubscriberId) -> Option<()> {
        let now = self.instant();
        let local = self.track(host, track)?;
        local.followers.remove(&place)?.part(now, &mut local.epochs);
        self.poll_acks(host, track);
        self.leave_if_unneeded(host, track)
    }

    /// Gives a track up, unless the host is its origin or is needed as a member.
    pub(super) fn leave_if_unneeded(&mut self, host: u32, track: &TrackName) -> Option<()> {
        let local = self.track(host, track)?;
        if local.leaves_if_unneeded && !local.published && !self.is_needed(host, track) {
            self.track(host, track)?.leaves_if_unneeded = false;
            self.with_mesh(host, |mesh, now| mesh.unsubscribe(now, track));
        }
        Some(())
    }

    pub(super) fn is_needed(&mut self, host: u32, track: &TrackName) -> bool {
        let now = self.instant();
        let Some(process) = self.process(host) else { return false };
        let Some(local) = process.tracks.get_mut(track) else { return false };
        local.history.replica.is_needed(now, &process.mesh, track, &local.epochs)
    }

    /// Whether a host keeps the history of a track.
    pub(crate) fn is_member(&mut self, host: u32, track: &TrackName) -> bool {
        self.track(host, track).is_some_and(|local| local.published) || self.is_needed(host, track)
    }
}
