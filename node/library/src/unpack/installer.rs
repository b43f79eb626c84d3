//! The unpacker that nodes use to install packages. It decides for each file whether to copy it, unpack it, or both.

use super::{
    Sink, Source, SourceFile, UnpackError, Unpacker,
    archives::{self, Format},
};
use crate::{
    push::is_like,
    store::parent,
    version_file::{self, VERSION_FILE, VERSION_FILE_BYTES_MAX},
};
use std::io::Read;

/// Endings of archives that cannot be unpacked.
const UNSUPPORTED: [&str; 8] = [".7z", ".7z.001", ".rar", ".zip.001", ".z01", ".tar.lz", ".tar.lz4", ".tar.lzma"];
/// Extensions of documentation files. Such a file is not a program, so it cannot need an archive in its packed form.
const DOCUMENTS: [&str; 10] = [".txt", ".md", ".nfo", ".pdf", ".html", ".png", ".jpg", ".ico", ".sha256", ".sig"];

/// Unpacks the archives named by `unpack=` in the version file, each in its own folder. Without that line, these rules apply:
///
/// | archive | at the top | in a folder |
/// |---|---|---|
/// | `.zip` | unpacked; also copied if there may be a program beside it | unpacked at the top, and copied |
/// | `.tar.zst` | unpacked | unpacked at the top, and copied |
/// | other tar | unpacked and copied | copied |
///
/// Only `.zip` and `.tar.zst` archives at the top must unpack successfully; [`Unpacker::fallbacks`] skip the others.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Installer {
    unpacks_other_tars: bool,
    unpacks_nested: bool,
    copies_unpacked: bool,
}

/// The installer's treatment of one file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Treatment<'a> {
    /// The archive's format, and the folder to unpack it in.
    unpack: Option<(Format, &'a str)>,
    copy: bool,
}

impl Installer {
    /// The installer that is tried first; it unpacks the most.
    pub const FULL: Self = Self::new(true, true, true);
    /// The installers to try, in order. The third gives the same result as [`Archives`](super::Archives).
    const ATTEMPTS: [Self; 5] = [
        Self::FULL,
        Self::new(false, true, true),
        Self::new(false, true, false),
        Self::new(true, false, true),
        Self::new(false, false, false),
    ];

    const fn new(unpacks_other_tars: bool, unpacks_nested: bool, copies_unpacked: bool) -> Self {
        Self { unpacks_other_tars, unpacks_nested, copies_unpacked }
    }

    /// Whether the file name is that of an archive, supported or not.
    #[must_use]
    pub fn is_archive(path: &str) -> bool {
        Format::of(path).is_some() || ends_with_any(path, &UNSUPPORTED)
    }

    fn plan(self, package: &dyn Source) -> Result<Vec<Treatment<'_>>, UnpackError> {
        let files = package.files();
        if let Some(patterns) = patterns(package)? {
            return chosen(files, &patterns);
        }
        let is_program =
            |path: &str| path != VERSION_FILE && !Self::is_archive(path) && !ends_with_any(path, &DOCUMENTS);
        let has_program = files.iter().any(|file| is_program(file.path.as_str()));
        let guess = |file: &SourceFile| {
            let (format, is_nested) = (Format::of(file.path.as_str()), file.path.as_str().contains('/'));
            let (unpacks, copy) = match format {
                Some(Format::Zip | Format::TarZstd) if is_nested => {
                    (self.unpacks_nested, self.copies_unpacked || !self.unpacks_nested)
                }
                Some(Format::Zip) => (true, self.copies_unpacked && has_program),
                Some(Format::TarZstd) => (true, false),
                _ => (self.unpacks_other_tars && !is_nested, true),
            };
            Treatment { unpack: format.filter(|_| unpacks).map(|format| (format, "")), copy }
        };
        Ok(files.iter().map(guess).collect())
    }
}

/// The patterns listed after `unpack=`. `None` if the version file has no such line.
fn patterns(package: &dyn Source) -> Result<Option<Vec<String>>, UnpackError> {
    let Some(file) = package.files().iter().find(|file| file.path.as_str() == VERSION_FILE) else { return Ok(None) };
    let mut text = Vec::new();
    let read = package.open(file)?.take(VERSION_FILE_BYTES_MAX as u64).read_to_end(&mut text);
    read.map_err(|error| UnpackError::reading(VERSION_FILE, error))?;
    version_file::unpack_patterns(&text)
        .map_err(|error| UnpackError::Archive { path: VERSION_FILE.to_owned(), reason: error.to_string() })
}

/// Plans to unpack the archives that match one of `patterns`, and to copy all other files.
/// Fails if a pattern matches no archive.
fn chosen<'a>(files: &'a [SourceFile], patterns: &[String]) -> Result<Vec<Treatment<'a>>, UnpackError> {
    let mut plan = vec![Treatment { unpack: None, copy: true }; files.len()];
    for pattern in patterns {
        let (folded, mut is_used) = (pattern.to_lowercase(), false);
        for (file, treatment) in files.iter().zip(&mut plan) {
            let path = file.path.as_str();
            if let Some(format) = Format::of(path).filter(|_| is_like(&folded, &path.to_lowercase())) {
                (*treatment, is_used) = (Treatment { unpack: Some((format, parent(path))), copy: false }, true);
            }
        }
        if !is_used {
            let reason = format!("unpack={pattern} names no zip or tar archive of the package");
            return Err(UnpackError::Archive { path: VERSION_FILE.to_owned(), reason });
        }
    }
    Ok(plan)
}

fn ends_with_any(path: &str, endings: &[&str]) -> bool {
    endings.iter().any(|ending| archives::ends_with(path, ending))
}

impl Unpacker for Installer {
    fn unpack(&self, package: &dyn Source, into: &mut Sink<'_>) -> Result<(), UnpackError> {
        let plan = self.plan(package)?;
        archives::copy_folders(package, into)?;
        for (file, treatment) in package.files().iter().zip(plan) {
            if let Some((format, folder)) = treatment.unpack {
                into.within(folder, |into| format.unpack(package, file, into))?;
            }
            if treatment.copy {
                archives::copy(package, file, into)?;
            }
        }
        Ok(())
    }

    fn fallbacks(&self, package: &dyn Source) -> Vec<Box<dyn Unpacker>> {
        let mut tried = vec![self.plan(package).ok()];
        let mut is_new = |attempt: &Self| {
            let plan = attempt.plan(package).ok();
            let is_new = !tried.contains(&plan);
            tried.push(plan);
            is_new
        };
        Self::ATTEMPTS.into_iter().filter(|attempt| is_new(attempt)).map(|attempt| Box::new(attempt) as _).collect()
    }

    fn left_packed(&self, package: &dyn Source) -> Vec<String> {
        // Report no archives in subfolders, and none at all if `unpack=` is given. Those are probably meant to stay packed.
        let is_guessed = matches!(patterns(package), Ok(None));
        let paths = package.files().iter().map(|file| file.path.as_str());
        paths
            .filter(|path| is_guessed && !path.contains('/') && ends_with_any(path, &UNSUPPORTED))
            .map(Into::into)
            .collect()
    }
}
