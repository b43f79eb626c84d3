//! Fault injection for tests: hooks that make a node answer wrongly about a package.

use std::{
    any::Any,
    fmt::Debug,
    io,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
};

use banyan_library::{
    catalog::{Catalog, Entry},
    manifest::Manifest,
};
use futures::{AsyncWrite, future::BoxFuture};

use super::Library;

/// Changes a node's answers.
pub trait Tamper: Any + Debug + Send + Sync {
    /// Returns what is written to `stream` instead of `frames`.
    fn rewrite<'a>(
        &'a self,
        frames: Vec<u8>,
        stream: &'a mut (dyn AsyncWrite + Unpin + Send),
    ) -> BoxFuture<'a, io::Result<Vec<u8>>>;
}

/// The hooks of one library.
#[derive(Debug, Default)]
pub(crate) struct Hooks {
    pub(crate) tamper: OnceLock<Box<dyn Tamper>>,
    pub(crate) connections: OnceLock<fn() -> usize>,
    pub(crate) has_seen_wrong_manifest: AtomicBool,
}

/// What changes the answers of `library`. The first call installs it.
pub fn tamper_of<T: Tamper + Default>(library: &Library) -> &T {
    let tamper: &dyn Any = &**library.cx.hooks.tamper.get_or_init(|| Box::new(T::default()));
    tamper.downcast_ref().expect("a test uses one type")
}

/// Lets `count` say at any moment on how many connections `library` serves each peer, whatever they gain.
pub fn force_connections(library: &Library, count: fn() -> usize) {
    library.cx.hooks.connections.get_or_init(|| count);
}

/// Whether `library` has caught a peer with a wrong manifest.
pub fn has_seen_wrong_manifest(library: &Library) -> bool {
    library.cx.hooks.has_seen_wrong_manifest.load(Ordering::Relaxed)
}

/// Announces each package of `library` as one byte larger than it is, and returns the manifest of the first.
pub fn misstate_sizes(library: &Library) -> Arc<Manifest> {
    let announced = &library.packages.inventory().announced;
    let entries = announced.entries().iter().map(|entry| Entry { bytes: entry.bytes + 1, ..entry.clone() }).collect();
    library.packages.announce(Catalog::new(announced.revision() + 1, entries).expect("valid"));
    Arc::clone(library.packages.held(announced.entries()[0].package).expect("it is there").manifest())
}

/// Whether `library` knows a peer that announces a wrong size for `manifest`.
pub fn knows_misstated_size(library: &Library, manifest: &Manifest) -> bool {
    !library.packages.misstating(manifest).is_empty()
}
