//! Standard input and output. A console needs text rather than bytes, so it goes through the standard library. Pipes and
//! files are used directly, without the standard library's buffer.

use std::{
    fs::File,
    io::{self, IsTerminal, Read, Write},
    os::windows::io::AsHandle,
};

use ratatui::crossterm::ansi_support::supports_ansi;

/// An error code that a write to a closed pipe may return instead of `BrokenPipe`.
const PIPE_NOT_CONNECTED: i32 = 233;

/// Standard input.
pub fn input() -> io::Result<Box<dyn Read + Send>> {
    let input = io::stdin();
    if input.is_terminal() {
        return Ok(Box::new(input));
    }
    Ok(Box::new(File::from(input.as_handle().try_clone_to_owned()?)))
}

/// Always `false`: Windows has no vectored writes for files, so they are treated like pipes.
pub const fn is_output_regular_file() -> bool {
    false
}

/// Whether standard output is a pipe or a socket, which another program reads.
pub fn is_output_piped() -> bool {
    winapi_util::file::typ(winapi_util::HandleRef::stdout()).is_ok_and(|kind| kind.is_pipe())
}

/// Truncates standard output by `bytes`. Fails unless that is a file.
pub fn take_back(bytes: u64) -> io::Result<()> {
    let file = File::from(io::stdout().as_handle().try_clone_to_owned()?);
    file.set_len(file.metadata()?.len().saturating_sub(bytes))
}

/// Standard output.
pub fn output() -> io::Result<Box<dyn Write + Send>> {
    let output = io::stdout();
    if output.is_terminal() {
        return Ok(Box::new(output));
    }
    Ok(Box::new(Pipe(File::from(output.as_handle().try_clone_to_owned()?))))
}

/// Does nothing: Windows cannot tell whether a pipe has room.
pub const fn wait_for_room() {}

/// A pipe that reports every kind of closing as `BrokenPipe`.
#[derive(Debug)]
struct Pipe(File);

impl Write for Pipe {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write(bytes).map_err(|error| match error.raw_os_error() {
            Some(PIPE_NOT_CONNECTED) => io::ErrorKind::BrokenPipe.into(),
            _ => error,
        })
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

/// Whether the console shows colours. Enables them on old consoles.
pub fn has_colours() -> bool {
    supports_ansi()
}

/// Whether the terminal supports escape sequences for redrawing the screen.
pub fn can_draw() -> bool {
    supports_ansi()
}
