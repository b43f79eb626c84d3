//! Nodes with ports for video, and a source that plays without end and misbehaves on demand.

use std::{
    fs,
    io::{Read, Write},
    net::TcpStream,
    path::{Path, PathBuf},
    process::{Child, Stdio},
    sync::{Arc, Mutex},
    thread,
    time::{Duration, Instant},
};

use banyan_media::remux::{Event, Kind, Reader, Sample, Streams, TICKS_PER_S, TsWriter};
use banyan_testkit::{LIMIT, Process, banyan, eventually};

/// A node with an HTTP port, whose output is kept.
pub(crate) struct Stage {
    pub(crate) node: Process,
    output: PathBuf,
}

impl Stage {
    pub(crate) fn start(folder: &Path, name: &str, more: &[&str]) -> Self {
        let output = folder.join(format!("{name}.log"));
        let log = fs::File::create(&output).expect("it is writable");
        let node = Process::spawn(folder, name, |command| {
            command.args(["--http", "127.0.0.1:0"]).args(more).stdout(log.try_clone().expect("it is open")).stderr(log);
        });
        Self { node, output }
    }

    /// The address of the node's port for `scheme`, as the node names it.
    pub(crate) fn address(&self, scheme: &str) -> String {
        eventually(scheme, || {
            let output = fs::read_to_string(&self.output).ok()?;
            Some(output.split_once(&format!("{scheme}://"))?.1.split_once(['/', '\n'])?.0.to_owned())
        })
    }
}

/// Sends one HTTP request, and returns the status and the whole response.
pub(crate) fn ask(address: &str, line: &str, headers: &str, body: &[u8]) -> (u16, String) {
    let mut stream = TcpStream::connect(address).expect("it listens");
    stream.set_read_timeout(Some(LIMIT)).expect("it is not zero");
    let head = format!(
        "{line} HTTP/1.1\r\nhost: {address}\r\nconnection: close\r\ncontent-length: {}\r\n{headers}\r\n",
        body.len()
    );
    stream.write_all(&[head.as_bytes(), body].concat()).expect("it is taken");
    let mut answer = String::new();
    stream.read_to_string(&mut answer).expect("it is answered");
    (answer[9..12].parse().expect("it has a status"), answer)
}

/// The last streams, and the samples of one kind.
pub(crate) fn read(stream: &[u8], kind: Kind) -> (Streams, Vec<Sample>) {
    let (mut reader, mut found) = (Reader::default(), (Streams::default(), Vec::new()));
    reader.push(stream).expect("it is known");
    while let Some(event) = reader.next() {
        match event {
            Event::Streams(streams) => found.0 = streams,
            Event::Sample(sample) => found.1.extend((sample.kind == kind).then_some(sample)),
        }
    }
    found
}

/// What is wrong with a [`Source`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Trouble {
    None,
    /// Pictures other than key frames cannot be decoded.
    Damage,
    /// The stream of this kind has stopped.
    Without(Kind),
    /// Nothing is sent.
    Still,
}

/// `banyan publish` with ten pictures a second, one of them a key frame, and sound.
pub(crate) struct Source {
    publisher: Child,
    trouble: Arc<Mutex<Trouble>>,
}

impl Source {
    pub(crate) const RECORDED: &[u8] = include_bytes!("../../media/h264-aac.ts");

    pub(crate) fn start(node: &Process, track: &str) -> Self {
        let mut command = banyan(&["publish", track]);
        command.arg("--socket").arg(&node.socket).stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        let mut publisher = command.spawn().expect("it runs");
        let (mut input, trouble) = (publisher.stdin.take().expect("it is piped"), Arc::new(Mutex::new(Trouble::None)));
        let asked = Arc::clone(&trouble);
        thread::spawn(move || {
            let ((streams, pictures), (_, sounds)) =
                (read(Self::RECORDED, Kind::Video), read(Self::RECORDED, Kind::Sound));
            let (mut writer, begun, mut counts) = (TsWriter::new(streams), Instant::now(), [0, 0]);
            loop {
                let times = [counts[0] * TICKS_PER_S / 10, counts[1] * i64::from(sounds[1].duration)];
                let at = usize::from(times[1] < times[0]);
                let next = [&pictures[counts[0] as usize % 20], &sounds[1]][at];
                let mut sample = Sample { time: times[at], ..next.clone() };
                counts[at] += 1;
                thread::park_timeout(Duration::from_millis(sample.time as u64 / 90).saturating_sub(begun.elapsed()));
                match *asked.lock().expect("nobody panics") {
                    Trouble::Still => continue,
                    Trouble::Without(kind) if kind == sample.kind => continue,
                    Trouble::Damage if !sample.key => {
                        sample.data = [0, 0, 0, 51, 0x41].into_iter().chain(200..250).collect()
                    }
                    _ => {}
                }
                let mut out = Vec::new();
                writer.write(&mut out, &sample);
                if input.write_all(&out).is_err() {
                    return;
                }
            }
        });
        Self { publisher, trouble }
    }

    pub(crate) fn have(&self, trouble: Trouble) {
        *self.trouble.lock().expect("nobody panics") = trouble;
    }
}

impl Drop for Source {
    fn drop(&mut self) {
        self.have(Trouble::None);
        let _ = self.publisher.kill();
        let _ = self.publisher.wait();
    }
}
