//! Local followers: subscribers with a position, which read at their own pace. As `net/follower.rs`.

use banyan_gossip::TrackName;
use banyan_node::{
    mesh::inspect,
    relay::{Start, epochs::PlaceId},
};
use banyan_proto::unstable::history::{Follow, Followed, Position};

use crate::{queue::MS, world::World};

impl World {
    /// Follows a track from `position` on, or else from `start`. `None` if the host does not run, or is leaving.
    pub(crate) fn follow(
        &mut self,
        host: u32,
        track: &TrackName,
        position: Option<Position>,
        start: Start,
    ) -> Option<PlaceId> {
        let now = self.instant();
        let wall_ms = self.now / MS;
        let mesh = &mut self.process(host)?.mesh;
        let published = inspect::has_origin(mesh, track);
        mesh.subscribe(now, track).ok()?;
        self.local(host, track);
        let local = self.track(host, track)?;
        let follow = Follow::join(now, wall_ms, &mut local.epochs, position, start, published);
        let place = follow.place();
        local.followers.insert(place, follow);
        self.after(host);
        Some(place)
    }

    /// Up to `count` items for a follower, each with the position after it.
    pub(crate) fn read_followed(
        &mut self,
        host: u32,
        track: &TrackName,
        place: PlaceId,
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

    /// Removes a follower. With its last subscriber, a host that is not the origin gives the track up.
    pub(crate) fn unfollow(&mut self, host: u32, track: &TrackName, place: PlaceId) -> Option<()> {
        let now = self.instant();
        let local = self.track(host, track)?;
        local.followers.remove(&place)?.part(now, &mut local.epochs);
        let is_unused = !local.is_needed() && !local.published;
        self.poll_acks(host, track);
        if is_unused {
            self.with_mesh(host, |mesh, now| mesh.unsubscribe(now, track));
        }
        Some(())
    }

    /// Whether a host follows a track or is its origin, and so keeps its history.
    pub(crate) fn is_member(&self, host: u32, track: &TrackName) -> bool {
        let local = self.hosts[host as usize].process.as_ref().and_then(|process| process.tracks.get(track));
        local.is_some_and(|local| local.published || local.is_needed())
    }
}
