//! Keeps a tree narrow until there is evidence for more children.
//!
//! A star of thirty overloads most uplinks, and its backlog then competes with the moves that relieve it. A narrow tree that
//! could have been wider costs a few milliseconds. So a node admits few children, unless
//!
//! - the track has [proved light](Tree::is_proved_light);
//! - the driver [raises the limit](crate::directive::Directive::ProvenChildren): the uplink is known to carry more, or a follower has no place;
//! - none of its children is a good relay, so that a refused peer would find no better place below.
//!
//! The limit only admits children. It never sheds any.

use crate::machine::Tree;

impl Tree {
    /// Whether the track's rate is known, is too low to load a link, and can be expected to stay so.
    ///
    /// A live track with several objects a second may be a still picture, whose next frame is a hundred times as large. A
    /// reliable track may burst too, but its window then holds the publisher back.
    #[doc(hidden)]
    #[must_use]
    pub fn is_proved_light(&self) -> bool {
        let may_be_video = self.is_fast() && !self.shape.is_reliable;
        self.shape.load.rate > 0 && self.shape.is_light() && !may_be_video
    }

    /// Whether the track may be heavy, and the uplink is not known to carry every child.
    pub(crate) fn is_cautious(&self) -> bool {
        self.fit.proven < u16::MAX && !self.is_proved_light()
    }

    /// The limit for new children that follows from the lack of evidence.
    pub(super) fn cautious_max(&self) -> u16 {
        if self.is_cautious() && self.children.has_good_relay() { self.fit.proven } else { u16::MAX }
    }
}
