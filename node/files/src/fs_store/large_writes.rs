//! Writes whole pieces on Linux with fewer cycles: in one call, and into space that was allocated before, or past the cache.

use std::{
    fs::File,
    io::{self, IoSlice},
    os::fd::OwnedFd,
};

use banyan_library::write_mode::WriteMode;
use rustix::{
    fs::{self, FallocateFlags, OFlags},
    io::{Errno, pwritev, retry_on_intr},
};

/// The types of ext4 and XFS. Others gain nothing or lose something, as Btrfs does its compression.
const SUITED_TYPES: [u32; 2] = [0xef53, 0x5846_5342];

/// Whether the file system of `root` gains by preallocation and by direct I/O.
pub(super) fn is_suited(root: &OwnedFd) -> bool {
    fs::fstatfs(root).is_ok_and(|stat| SUITED_TYPES.contains(&(stat.f_type as u32)))
}

/// Writes `parts` in a row from `offset`. `mode` is `None` on a file system that is not suited.
pub(super) fn write(file: &File, offset: u64, parts: &[&[u8]], mode: Option<WriteMode>) -> io::Result<()> {
    if mode == Some(WriteMode::Direct) {
        let flags = fs::fcntl_getfl(file)?;
        let written = fs::fcntl_setfl(file, flags | OFlags::DIRECT).and_then(|()| write_all(file, offset, parts));
        fs::fcntl_setfl(file, flags)?;
        // The disk wants another alignment, or the file system is mounted without direct I/O.
        if written != Err(Errno::INVAL) {
            return Ok(written?);
        }
    }
    if mode.is_some() {
        // This spares the bookkeeping for each page. If the disk is full, the write says so.
        let _ =
            fs::fallocate(file, FallocateFlags::KEEP_SIZE, offset, parts.iter().map(|part| part.len() as u64).sum());
    }
    Ok(write_all(file, offset, parts)?)
}

fn write_all(file: &File, mut offset: u64, parts: &[&[u8]]) -> Result<(), Errno> {
    let mut slices: Vec<IoSlice<'_>> = parts.iter().map(|part| IoSlice::new(part)).collect();
    let mut rest = &mut slices[..];
    while !rest.is_empty() {
        let written = retry_on_intr(|| pwritev(file, rest, offset))?;
        if written == 0 {
            return Err(Errno::IO);
        }
        offset += written as u64;
        IoSlice::advance_slices(&mut rest, written);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{FileExt, MetadataExt};

    use super::*;
    use crate::fs_store::DIRECT_ALIGNMENT;

    #[test]
    fn every_mode_and_alignment_writes_the_same_and_leaves_the_holes() {
        const MIB: usize = 1 << 20;
        let (file, mut memory) = (tempfile::tempfile().expect("a file"), vec![0; MIB + 2 * DIRECT_ALIGNMENT]);
        file.set_len(100 * MIB as u64).expect("grows");
        let aligned = memory.as_ptr().addr().wrapping_neg() % DIRECT_ALIGNMENT;
        let modes = [None, Some(WriteMode::Cached), Some(WriteMode::Direct)];
        let cases = modes.into_iter().flat_map(|mode| [(mode, aligned), (mode, aligned + 1)]);
        for ((mode, start), offset) in cases.zip((0..).step_by(3 * MIB)) {
            fastrand::fill(&mut memory);
            let (bytes, mut read) = (&memory[start..][..MIB], vec![1; 2 * MIB]);
            // The cache then holds zeros for the range.
            file.read_exact_at(&mut read, offset).expect("reads");
            write(&file, offset, &bytes.chunks(MIB / 8).collect::<Vec<_>>(), mode).expect("writes");
            file.read_exact_at(&mut read, offset).expect("reads");
            assert!(read == [bytes, &vec![0; MIB]].concat(), "{mode:?} {start}");
        }
        assert!(file.metadata().expect("is there").blocks() * 512 < 7 * MIB as u64);
    }
}
