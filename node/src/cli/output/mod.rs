//! The destinations that the flags of `banyan subscribe` can name.

mod file;
mod program;
mod stdout;

pub(super) use self::{
    file::{FileOptions, FileTarget, file_stem},
    program::ProgramTarget,
    stdout::StdoutTarget,
};
