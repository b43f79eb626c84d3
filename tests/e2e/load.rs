//! A publisher and its receivers that cost little: objects are counted by id, and only times are kept.

use std::{
    io::{self, BufReader, Read, Write},
    os::unix::net::UnixStream,
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

use banyan_proto::relay::Mode;
use banyan_sim::sites::Pattern;

use crate::node::read_or_end;

/// How a track is published.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Pace {
    pub(crate) mode: Mode,
    /// `None`: as fast as it goes.
    pub(crate) mbit: Option<f64>,
    pub(crate) pattern: Pattern,
}

/// Publishes through the socket of a node until it is stopped.
#[derive(Debug)]
pub(crate) struct Publisher(Arc<Publication>);

#[derive(Debug, Default)]
struct Publication {
    stop: AtomicBool,
    ended: AtomicBool,
    /// When each object was given to the node.
    sent: Mutex<Vec<Duration>>,
}

/// What a receiver got.
#[derive(Debug, Clone, Default)]
pub(crate) struct Got {
    /// When each object came; its place is its id.
    pub(crate) at: Vec<Option<Duration>>,
    pub(crate) doubled: u64,
    /// Times that it began.
    pub(crate) lives: u64,
    pub(crate) errors: Vec<String>,
}

/// Follows a track through the socket of a node.
#[derive(Debug)]
pub(crate) struct Receiver {
    got: Arc<Mutex<Got>>,
    stop: Arc<AtomicBool>,
}

/// Most errors that are kept.
const ERRORS_MAX: usize = 10;
/// Most objects of one track.
const OBJECTS_MAX: u64 = 10_000_000;

impl Publisher {
    pub(crate) fn start(socket: &Path, track: &str, pace: Pace, size: usize, epoch: Instant) -> io::Result<Self> {
        let publication = Arc::new(Publication::default());
        let mut stream = UnixStream::connect(socket)?;
        let mode = if pace.mode == Mode::Live { "live" } else { "reliable" };
        write!(
            stream,
            "POST /v1/tracks/{track}/publish?framing=length&mode={mode} HTTP/1.1\r\nhost: banyan\r\ntransfer-encoding: chunked\r\n\r\n",
        )?;
        let of_thread = Arc::clone(&publication);
        thread::spawn(move || {
            if let Err(error) = publish(&mut stream, pace, size, epoch, &of_thread) {
                eprintln!("the publisher broke off: {error}");
            }
            of_thread.ended.store(true, Ordering::Release);
        });
        Ok(Self(publication))
    }

    pub(crate) fn stop(&self) {
        self.0.stop.store(true, Ordering::Relaxed);
    }

    /// When every object was sent, once the node has taken them all.
    pub(crate) fn ended(&self) -> Option<Vec<Duration>> {
        self.0.ended.load(Ordering::Acquire).then(|| self.sent())
    }

    pub(crate) fn sent(&self) -> Vec<Duration> {
        lock(&self.0.sent).clone()
    }
}

fn publish(
    stream: &mut UnixStream,
    pace: Pace,
    size: usize,
    epoch: Instant,
    publication: &Publication,
) -> io::Result<()> {
    // Chunk and object in one piece: what HTTP puts around it, its length, the payload.
    let mut object = format!("{:x}\r\n", size + 4).into_bytes();
    object.extend(u32::try_from(size).unwrap_or(u32::MAX).to_be_bytes());
    object.resize(object.len() + size, 0x55);
    object.extend(b"\r\n");
    let start = Instant::now();
    for number in 0u32.. {
        if let Some(rate) = pace.mbit {
            let due = pace.pattern.time_of(rate, f64::from(number) * size as f64);
            wait_until(start + Duration::from_secs_f64(due));
        }
        if publication.stop.load(Ordering::Relaxed) {
            break;
        }
        lock(&publication.sent).push(epoch.elapsed());
        stream.write_all(&object)?;
    }
    stream.write_all(b"0\r\n\r\n")?;
    // The answer comes when everything was taken.
    stream.read_exact(&mut [0; 12])
}

impl Drop for Publisher {
    fn drop(&mut self) {
        self.stop();
    }
}

impl Receiver {
    /// Begins `from` the "oldest" or the "latest" object.
    pub(crate) fn start(socket: &Path, track: &str, from: &'static str, epoch: Instant) -> Self {
        let receiver = Self { got: Arc::default(), stop: Arc::default() };
        let (got, stop) = (Arc::clone(&receiver.got), Arc::clone(&receiver.stop));
        let (socket, track): (PathBuf, String) = (socket.to_owned(), track.to_owned());
        thread::spawn(move || {
            while !stop.load(Ordering::Relaxed) {
                if let Err(error) = follow(&socket, &track, from, epoch, &got) {
                    let errors = &mut lock(&got).errors;
                    if errors.len() < ERRORS_MAX {
                        errors.push(error.to_string());
                    }
                }
                wait_until(Instant::now() + Duration::from_millis(50));
            }
        });
        receiver
    }

    /// Lets it end with the track, instead of following the next one.
    pub(crate) fn stop_at_end(&self) {
        self.stop.store(true, Ordering::Relaxed);
    }

    /// The id that comes next.
    pub(crate) fn next(&self) -> u64 {
        lock(&self.got).at.len() as u64
    }

    pub(crate) fn take(&self) -> Got {
        lock(&self.got).clone()
    }
}

impl Drop for Receiver {
    fn drop(&mut self) {
        self.stop_at_end();
    }
}

/// Follows the track until it ends or the node is gone.
fn follow(socket: &Path, track: &str, from: &str, epoch: Instant, got: &Mutex<Got>) -> io::Result<()> {
    let mut stream = UnixStream::connect(socket)?;
    let from = if lock(got).lives == 0 { from } else { "latest" };
    write!(stream, "GET /v1/tracks/{track}/subscribe?framing=length&from={from} HTTP/1.0\r\nhost: banyan\r\n\r\n")?;
    let mut stream = BufReader::with_capacity(64 * 1024, stream);
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        let mut byte = [0];
        stream.read_exact(&mut byte)?;
        head.push(byte[0]);
    }
    if !head.starts_with(b"HTTP/1.0 200") && !head.starts_with(b"HTTP/1.1 200") {
        return Err(io::Error::other(String::from_utf8_lossy(&head).lines().next().unwrap_or_default().to_owned()));
    }
    lock(got).lives += 1;
    let (mut head, mut payload) = ([0; 12], Vec::new());
    while read_or_end(&mut stream, &mut head)? {
        let id = u64::from_be_bytes(*head.first_chunk().expect("it has 12 bytes"));
        let length = u32::from_be_bytes(*head.last_chunk().expect("it has 12 bytes"));
        payload.resize(length as usize, 0);
        if !read_or_end(&mut stream, &mut payload)? {
            break;
        }
        let now = epoch.elapsed();
        let mut got = lock(got);
        let place = usize::try_from(id).ok().filter(|_| id < OBJECTS_MAX).ok_or_else(|| io::Error::other("no id"))?;
        if got.at.len() <= place {
            got.at.resize(place + 1, None);
        }
        match &mut got.at[place] {
            Some(_) => got.doubled += 1,
            at => *at = Some(now),
        }
    }
    Ok(())
}

pub(crate) fn wait_until(due: Instant) {
    while let Some(rest) = due.checked_duration_since(Instant::now()).filter(|rest| !rest.is_zero()) {
        thread::park_timeout(rest);
    }
}

fn lock<T>(shared: &Mutex<T>) -> MutexGuard<'_, T> {
    shared.lock().unwrap_or_else(PoisonError::into_inner)
}
