//! Health tracking for a node's permanent video sources, such as cameras. They should always run, so an outage is a problem.

use std::{
    collections::BTreeMap,
    fmt::Display,
    sync::{Arc, Mutex},
    time::Duration,
};

use banyan_gossip::TrackName;
use banyan_system::{
    lock,
    problems::{Alarm, Kind, Problems},
};

/// The delay allows for a source to connect and send, and for the up to 7 s that detecting its silence has already taken.
pub(crate) const CAMERA_DOWN: Kind = Kind::error("camera_down").after(Duration::from_secs(10)).remote();

/// A handle on the permanent sources of a node.
#[derive(Debug, Clone)]
pub struct Cameras {
    /// Whether each track's source is sending.
    states: Arc<Mutex<BTreeMap<String, bool>>>,
    problems: Problems,
}

/// The handle by which one source reports. Dropping it takes the source off the list.
#[derive(Debug)]
pub struct Camera {
    cameras: Cameras,
    track: String,
    alarm: Alarm,
}

impl Cameras {
    pub(crate) fn new(problems: Problems) -> Self {
        Self { states: Arc::default(), problems }
    }

    /// Lists the source of `track`, which has sent nothing yet.
    pub fn add(&self, track: &TrackName) -> Camera {
        let alarm = self.problems.alarm(CAMERA_DOWN, track);
        let camera = Camera { cameras: self.clone(), track: track.to_string(), alarm };
        camera.set_down("the source does not come: it has sent nothing");
        camera
    }

    pub(crate) fn states(&self) -> BTreeMap<String, bool> {
        lock(&self.states).clone()
    }
}

impl Camera {
    /// Reports that the source is being published.
    pub fn set_up(&self) {
        lock(&self.cameras.states).insert(self.track.clone(), true);
        self.alarm.clear();
    }

    /// Reports why the source is not being published.
    pub fn set_down(&self, why: impl Display) {
        lock(&self.cameras.states).insert(self.track.clone(), false);
        let remedy = "check the address in `source`, and the camera's power and network; the node keeps retrying";
        self.alarm.raise(format!("{}: {why}", self.track), remedy);
    }
}

impl Drop for Camera {
    fn drop(&mut self) {
        lock(&self.cameras.states).remove(&self.track);
    }
}
