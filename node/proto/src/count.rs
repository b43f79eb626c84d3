//! The encoded length of a value, measured without writing it.

use std::io::{Result, Write};

/// A writer that counts the bytes written to it, and discards them.
#[derive(Debug, Default)]
pub struct Count(pub usize);

impl Write for Count {
    fn write(&mut self, bytes: &[u8]) -> Result<usize> {
        self.0 += bytes.len();
        Ok(bytes.len())
    }

    fn flush(&mut self) -> Result<()> {
        Ok(())
    }
}
