//! Standard input and output, without a buffer of the standard library in between.

use std::{
    env,
    fs::File,
    io::{self, Read, Write},
    os::fd::AsFd,
};

use rustix::{
    event::{PollFd, PollFlags, poll},
    fs::{FileType, fstat},
};

/// Standard input.
pub fn input() -> io::Result<impl Read + Send + 'static> {
    Ok(File::from(io::stdin().as_fd().try_clone_to_owned()?))
}

/// Standard output.
pub fn output() -> io::Result<impl Write + Send + 'static> {
    Ok(File::from(io::stdout().as_fd().try_clone_to_owned()?))
}

/// Whether standard output is a regular file, which takes a write of any size without waiting for a reader.
pub fn is_output_regular_file() -> bool {
    fstat(io::stdout()).is_ok_and(|stat| FileType::from_raw_mode(stat.st_mode) == FileType::RegularFile)
}

/// Whether standard output is a pipe or a socket, which another program reads.
pub fn is_output_piped() -> bool {
    fstat(io::stdout())
        .is_ok_and(|stat| matches!(FileType::from_raw_mode(stat.st_mode), FileType::Fifo | FileType::Socket))
}

/// Truncates standard output by `bytes`. Fails unless that is a file.
pub fn take_back(bytes: u64) -> io::Result<()> {
    let file = File::from(io::stdout().as_fd().try_clone_to_owned()?);
    file.set_len(file.metadata()?.len().saturating_sub(bytes))
}

/// Blocks until standard output takes a small write at once. An error shows in that write.
pub fn wait_for_room() {
    let _ = poll(&mut [PollFd::new(&io::stdout(), PollFlags::OUT)], None);
}

/// Whether terminals show colours here.
pub fn has_colours() -> bool {
    env::var_os("TERM").is_none_or(|term| term != "dumb")
}

/// Whether the terminal supports escape sequences for redrawing the screen.
pub fn can_draw() -> bool {
    env::var_os("TERM").is_some_and(|term| term != "dumb")
}
