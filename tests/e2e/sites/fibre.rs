//! A cable with a delay, for systems without `netem`: two TAP devices, whose frames pass through this process.

use std::{
    sync::{Arc, mpsc},
    thread,
    time::{Duration, Instant},
};

use tappers::{Interface, Tap};

use crate::{load::wait_until, network::Done, wire::FRAME_BYTES_MAX};

/// Frames under way in one direction: 16 MiB at most, and 20 ms of 5 Gbit/s.
const FRAMES_MAX: usize = 8192;

/// Makes two devices that are joined by a cable with a one-way delay. Its threads end when the devices are deleted.
pub(super) fn lay(ends: [&str; 2], delay: Duration) -> Done {
    let tap = |name: &str| -> Done<_> { Ok(Arc::new(Tap::new_named(Interface::new(name)?)?)) };
    let (one, other) = (tap(ends[0])?, tap(ends[1])?);
    for (from, to) in [(Arc::clone(&one), Arc::clone(&other)), (other, one)] {
        let (sender, frames) = mpsc::sync_channel(FRAMES_MAX);
        thread::spawn(move || {
            let mut frame = [0; FRAME_BYTES_MAX];
            while let Ok(length) = from.recv(&mut frame)
                && sender.send((Instant::now() + delay, frame[..length].to_vec())).is_ok()
            {}
        });
        thread::spawn(move || {
            for (due, frame) in frames {
                wait_until(due);
                // A device that is down takes no frame.
                let _ = to.send(&frame);
            }
        });
    }
    Ok(())
}
