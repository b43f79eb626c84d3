//! Programs that send a file to many hosts by multicast: each byte goes once over every link, which is the most that a
//! network can do. They need a network that passes multicast at full rate, and a rate that somebody has set.

use std::{
    fs,
    path::Path,
    process::Stdio,
    time::{Duration, Instant},
};

use tokio::{
    io::{AsyncBufReadExt, BufReader, Lines},
    process::{Child, ChildStdout, Command},
    time::{sleep, timeout},
};

use super::links::{Course, Finish};
use crate::{
    network::{command, namespace},
    object::Press,
    probe,
    system::Failure,
};

/// One of these programs.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Tool {
    /// `uftp`, with its daemon at every receiver.
    Uftp,
    /// `udp-sender` and `udp-receiver`.
    Udpcast,
}

/// Share of the narrowest link that they are told to use: packets beyond it are lost.
const SHARE: f64 = 0.96;
/// Time for receivers to listen.
const READY: Duration = Duration::from_secs(1);

impl Tool {
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Uftp => "uftp (a file)",
            Self::Udpcast => "udpcast (a file)",
        }
    }

    /// The receiver, which puts the file into this folder.
    fn receiver(self, folder: &Path) -> Command {
        match self {
            Self::Uftp => {
                let mut command = Command::new("uftpd");
                command.args(["-d", "-I", "eth0", "-B", "4194304", "-D"]).arg(folder);
                command
            }
            Self::Udpcast => {
                let mut command = Command::new("udp-receiver");
                command.args(["--interface", "eth0", "--nokbd", "--no-progress", "--file"]).arg(folder.join("file"));
                command
            }
        }
    }

    /// What it says when the file begins, and when every receiver has it.
    const fn marks(self) -> (&'static str, &'static str) {
        match self {
            Self::Uftp => ("Sending file", "Transfer status"),
            Self::Udpcast => ("Starting transfer", "Transfer complete"),
        }
    }

    fn sender(self, file: &Path, course: Course) -> Command {
        let kbit = f64::from(course.narrowest()) * 1000.0 * SHARE;
        match self {
            Self::Uftp => {
                let mut command = Command::new("uftp");
                command.args(["-I", "eth0", "-b", "1400", "-R", &format!("{kbit:.0}")]).arg(file);
                command
            }
            Self::Udpcast => {
                let mut command = Command::new("udp-sender");
                let receivers = (course.hosts - 1).to_string();
                command.args(["--interface", "eth0", "--nokbd", "--no-progress", "--full-duplex"]);
                command.args(["--min-receivers", &receivers, "--max-bitrate", &format!("{kbit:.0}k"), "--file"]);
                command.arg(file);
                command
            }
        }
    }
}

/// Within the network namespace of a host, and ended with its handle. All that it says is on its standard output.
fn spawn(host: usize, command: &Command, output: Stdio) -> Result<Child, Failure> {
    let mut within = Command::new("ip");
    within.args(["netns", "exec", &namespace(host), "sh", "-c", r#"exec "$0" "$@" 2>&1"#]);
    within.arg(command.as_std().get_program()).args(command.as_std().get_args());
    within.stdin(Stdio::null()).stdout(output).kill_on_drop(true);
    Ok(within.spawn()?)
}

pub(super) async fn run(tool: Tool, course: Course, folder: &Path) -> Result<Finish, Failure> {
    // uftpd asks for the name of every address that it sees, and waits for an answer.
    let names = folder.join("nsswitch.conf");
    fs::write(&names, "hosts: files\n")?;
    command(&format!("mount --bind {} /etc/nsswitch.conf", names.display()))?;
    let found = send(tool, course, folder).await;
    command("umount /etc/nsswitch.conf")?;
    found
}

async fn send(tool: Tool, course: Course, folder: &Path) -> Result<Finish, Failure> {
    let file = folder.join("file");
    let bytes = u64::from(course.narrowest()) * 1_000_000 / 8 * course.seconds;
    let content = Press::new(usize::try_from(bytes)?).object(0, 0);
    fs::write(&file, &content)?;
    let mut receivers = Vec::new();
    for host in 2..=course.hosts {
        let place = folder.join(host.to_string());
        fs::create_dir(&place)?;
        receivers.push((spawn(host, &tool.receiver(&place), Stdio::null())?, place));
    }
    sleep(READY).await;
    let cpu = probe::cpu_ticks();
    let mut sender = spawn(1, &tool.sender(&file, course), Stdio::piped())?;
    let lines = BufReader::new(sender.stdout.take().ok_or("no output")?).lines();
    let limit = Duration::from_secs(4 * course.seconds + 60);
    let took = timeout(limit, transfer(lines, tool)).await.map_err(|_| format!("not done after {limit:?}"))??;
    let cpu = probe::cpu_share(cpu);
    sender.wait().await?;
    let whole = receivers.iter().filter(|(_, place)| fs::read(place.join("file")).is_ok_and(|got| got == content));
    let lost = 1.0 - whole.count() as f64 / receivers.len() as f64;
    let rate = bytes as f64 * 8.0 / 1e6 / took.as_secs_f64();
    Ok(Finish { slowest_mbit_s: rate, median_mbit_s: rate, lost, cpu, ..Finish::default() })
}

/// How long the file took, once the receivers were found.
async fn transfer(mut lines: Lines<BufReader<ChildStdout>>, tool: Tool) -> Result<Duration, Failure> {
    let (begins, ends) = tool.marks();
    let (mut start, mut last) = (None, String::new());
    while let Some(line) = lines.next_line().await? {
        if line.contains(begins) {
            start = Some(Instant::now());
        } else if line.contains(ends) {
            return Ok(start.ok_or("it ended before it began")?.elapsed());
        }
        last = line;
    }
    Err(format!("the sender gave up: {last}").into())
}
