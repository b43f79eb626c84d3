//! The unix socket of a node's API: its path and its ownership.
//!
//! A socket file outlives a killed node. So a stale socket file is replaced, a socket with a listener is an error, and
//! a file that is not a socket is never touched. The check and the replacement happen under a lock on the folder, so
//! that only one of two nodes started at once succeeds.
//!
//! A node may also outlive its socket file: a logout removes the runtime folder, and cleaners empty `/tmp`. So the file is
//! checked at intervals, and bound again. While commands would look for a default socket in another folder, the node
//! listens there too.
//!
//! A socket may be open to a group. The node then asks the kernel whose program connects; see [`is_owner`].

use std::{
    fs::{self, DirBuilder, File, Permissions, TryLockError},
    future::pending,
    io,
    os::unix::{
        fs::{DirBuilderExt, FileTypeExt, MetadataExt, PermissionsExt, chown},
        net::UnixStream,
    },
    path::{Path, PathBuf},
    time::Duration,
};

use banyan_gossip::MeshName;
use tokio::{
    net::{UnixListener, UnixSocket},
    sync::Mutex,
    time::{Instant, sleep_until},
};

use super::files::folder_of;
use crate::{
    logging,
    platform::{SocketError, check_length},
};

/// Longest path that a unix socket can have, in bytes.
pub const PATH_BYTES_MAX: usize = if cfg!(any(target_os = "android", target_os = "linux")) { 107 } else { 103 };
/// The uid of root.
const ROOT: u32 = 0;
/// Maximum number of connections that wait to be accepted.
const BACKLOG: u32 = 128;
/// The number of attempts to lock the folder, 50 ms apart.
const LOCK_TRIES: u32 = 40;
/// The interval between checks of the socket file.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// The default socket path for `mesh`: `$XDG_RUNTIME_DIR/banyan/<mesh>.sock`, else below
/// `/run/user/<uid>`, else `/tmp/banyan-<uid>`.
#[must_use]
pub fn default_path(mesh: &MeshName) -> PathBuf {
    current_default_folder().join(format!("{mesh}.sock"))
}

fn current_default_folder() -> PathBuf {
    let uid = rustix::process::geteuid().as_raw();
    let given = std::env::var_os("XDG_RUNTIME_DIR").map(PathBuf::from);
    default_folder(given, &PathBuf::from(format!("/run/user/{uid}")), uid)
}

fn default_folder(given: Option<PathBuf>, usual: &Path, uid: u32) -> PathBuf {
    let usable = |path: &PathBuf| path.is_absolute() && path.is_dir();
    match given.filter(usable).or_else(|| Some(usual.to_owned()).filter(usable)) {
        Some(runtime) => runtime.join("banyan"),
        None => PathBuf::from(format!("/tmp/banyan-{uid}")),
    }
}

/// A connection.
pub type Stream = tokio::net::UnixStream;

/// Connects to the node that listens at this path.
pub async fn connect(path: &Path) -> io::Result<Stream> {
    Stream::connect(path).await
}

/// A bound socket. Dropping it removes the socket file, unless another file has replaced it.
#[derive(Debug)]
pub struct Socket {
    path: PathBuf,
    group: Option<u32>,
    endpoints: Mutex<Endpoints>,
}

/// The paths at which a socket listens.
#[derive(Debug)]
struct Endpoints {
    primary: Endpoint,
    /// Whether `home` was in the default folder when it was bound.
    is_default: bool,
    /// A second listener at the current default path, if `home` was the default and no longer is.
    secondary: Option<Endpoint>,
    next_check: Instant,
}

/// One path of a socket.
#[derive(Debug)]
struct Endpoint {
    path: PathBuf,
    /// Whether the path's folder is the node's own, so that the node may make it again.
    owns_folder: bool,
    group: Option<u32>,
    bound: Option<Bound>,
    /// The file that was last found at the path, whether it is this node's or not.
    seen: Option<FileId>,
}

/// A listener with its file.
#[derive(Debug)]
struct Bound {
    listener: UnixListener,
    file: OwnFile,
}

/// A file's `(device, inode)`, to detect whether the file has been replaced.
type FileId = (u64, u64);

fn file_id(path: &Path) -> io::Result<FileId> {
    fs::symlink_metadata(path).map(|found| (found.dev(), found.ino()))
}

/// The file of a bound socket.
#[derive(Debug)]
struct OwnFile {
    path: PathBuf,
    id: FileId,
}

impl Drop for OwnFile {
    fn drop(&mut self) {
        if file_id(&self.path).is_ok_and(|found| found == self.id)
            && let Err(error) = fs::remove_file(&self.path)
        {
            logging::warn!(path = %self.path.display(), %error, "the socket file is left behind");
        }
    }
}

impl Socket {
    /// Opens the socket at `path` with mode 0600, and makes its folder with mode 0700 if there is none.
    /// Must be called within a tokio runtime.
    ///
    /// # Errors
    /// [`SocketError`].
    pub fn bind(path: &Path) -> Result<Self, SocketError> {
        Self::open(path, None)
    }

    fn open(path: &Path, group: Option<u32>) -> Result<Self, SocketError> {
        let folder = folder_of(path);
        let is_default = folder == current_default_folder();
        let owns_folder = is_default || !folder.is_dir();
        let bound = Bound::new(path, group, LOCK_TRIES)?;
        let primary =
            Endpoint { path: path.to_owned(), owns_folder, group, seen: Some(bound.file.id), bound: Some(bound) };
        let endpoints = Endpoints { primary, is_default, secondary: None, next_check: Instant::now() + CHECK_INTERVAL };
        Ok(Self { path: path.to_owned(), group, endpoints: Mutex::new(endpoints) })
    }

    /// The next connection. Binds the socket again meanwhile if its file is removed. Cancel-safe.
    pub(crate) async fn accept(&self) -> io::Result<Stream> {
        let mut endpoints = self.endpoints.lock().await;
        loop {
            tokio::select! {
                accepted = accept_at(Some(&endpoints.primary)) => return accepted,
                accepted = accept_at(endpoints.secondary.as_ref()) => return accepted,
                () = sleep_until(endpoints.next_check) => {}
            }
            endpoints.check(&current_default_folder());
        }
    }

    /// The socket's path.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }
}

/// As [`Socket::bind`], but the members of `group` may connect too.
///
/// # Errors
/// [`SocketError`]. Only root and a member of `group` can give a file to that group.
pub fn bind_for_group(path: &Path, group: u32) -> Result<Socket, SocketError> {
    let socket = Socket::open(path, Some(group))?;
    let is_closed = |found: fs::Metadata| found.mode() & if found.gid() == group { 0o010 } else { 0o001 } == 0;
    // Only a warning, since an access control list may open the folder.
    if let Some(folder) = path.ancestors().skip(1).find(|folder| folder.metadata().is_ok_and(is_closed)) {
        logging::warn!(folder = %folder.display(), "the socket's group may not enter this folder; put the socket elsewhere");
    }
    Ok(socket)
}

/// Whether the program at the other end of `stream` runs as the node's user or as root. Without a group nobody else can connect.
pub fn is_owner(socket: &Socket, stream: &Stream) -> bool {
    socket.group.is_none() || stream.peer_cred().is_ok_and(|peer| [ROOT, super::users::own()].contains(&peer.uid()))
}

async fn accept_at(endpoint: Option<&Endpoint>) -> io::Result<Stream> {
    match endpoint.and_then(|endpoint| endpoint.bound.as_ref()) {
        Some(bound) => Ok(bound.listener.accept().await?.0),
        None => pending().await,
    }
}

impl Endpoints {
    /// Binds the paths whose files are missing. `default_folder` is where commands look for sockets now.
    fn check(&mut self, default_folder: &Path) {
        self.next_check = Instant::now() + CHECK_INTERVAL;
        self.primary.check();
        let default = default_folder.join(self.primary.path.file_name().unwrap_or_default());
        if !self.is_default || default == self.primary.path {
            self.secondary = None;
            return;
        }
        self.secondary.take_if(|endpoint| endpoint.path != default);
        let endpoint =
            Endpoint { path: default, owns_folder: true, group: self.primary.group, bound: None, seen: None };
        self.secondary.get_or_insert(endpoint).check();
    }
}

impl Endpoint {
    /// Binds the path if its file is missing or new. The socket of another node that runs is left alone.
    fn check(&mut self) {
        let found = file_id(&self.path).ok();
        if found.is_some() && found == self.seen {
            return;
        }
        self.seen = found;
        if self.bound.take().is_some() {
            logging::info!(path = %self.path.display(), "the socket file is gone; it will be recreated as soon as possible");
        }
        // The node recreates only its own folder. The one above it is made by the system or the user.
        let folder = folder_of(&self.path);
        let needed = if self.owns_folder { folder_of(folder) } else { folder };
        if !needed.is_dir() {
            return;
        }
        match Bound::new(&self.path, self.group, 1) {
            Ok(bound) => {
                logging::info!(path = %self.path.display(), "listening for commands");
                self.seen = Some(bound.file.id);
                self.bound = Some(bound);
            }
            Err(error) => logging::debug!(%error, "the socket is not bound again"),
        }
    }
}

impl Bound {
    /// Listens at `path`. Tries `lock_tries` times to lock its folder.
    fn new(path: &Path, group: Option<u32>, lock_tries: u32) -> Result<Self, SocketError> {
        check_length(path)?;
        let failed = |source| SocketError::Io { path: path.to_owned(), source };
        let folder = folder_of(path);
        make_folder(folder, group.is_some())?;
        let lock = File::open(folder).map_err(failed)?;
        take_lock(&lock, lock_tries).map_err(failed)?;
        clear(path)?;
        let socket = UnixSocket::new_stream().map_err(failed)?;
        socket.bind(path).map_err(failed)?;
        // Nobody can connect before the socket listens, and by then the mode is set.
        let file = OwnFile { path: path.to_owned(), id: file_id(path).map_err(failed)? };
        if group.is_some() {
            chown(path, None, group).map_err(failed)?;
        }
        let mode = if group.is_some() { 0o660 } else { 0o600 };
        fs::set_permissions(path, Permissions::from_mode(mode)).map_err(failed)?;
        let listener = socket.listen(BACKLOG).map_err(failed)?;
        Ok(Self { listener, file })
    }
}

/// Makes the folder of a socket. With `has_group` everybody may pass through it, and the socket's mode alone decides.
fn make_folder(folder: &Path, has_group: bool) -> Result<(), SocketError> {
    let failed = |source| SocketError::Io { path: folder.to_owned(), source };
    let mode = if has_group { 0o711 } else { 0o700 };
    if !folder.is_dir() {
        DirBuilder::new().recursive(true).mode(mode).create(folder).map_err(failed)?;
    }
    // Check the owner and mode of our own folder: another user could have created it first, or could swap sockets in it.
    let ours = folder.file_name().is_some_and(|name| name.to_string_lossy().starts_with("banyan"));
    if ours {
        let found = fs::symlink_metadata(folder).map_err(failed)?;
        if found.uid() != super::users::own() {
            // What root has made for the node, such as a volume of a pod, stays as it is.
            return if found.uid() == ROOT { Ok(()) } else { Err(SocketError::ForeignFolder(folder.to_owned())) };
        }
        // Search permission for others stays, since the node of another mesh may have a socket for a group here.
        if found.is_dir() && (found.mode() & 0o066 != 0 || found.mode() & mode != mode) {
            fs::set_permissions(folder, Permissions::from_mode(mode)).map_err(failed)?;
        }
    }
    Ok(())
}

fn take_lock(folder: &File, tries: u32) -> io::Result<()> {
    for _ in 0..tries {
        match folder.try_lock() {
            Ok(()) => return Ok(()),
            Err(TryLockError::WouldBlock) => std::thread::park_timeout(Duration::from_millis(50)),
            Err(TryLockError::Error(error)) => return Err(error),
        }
    }
    Err(io::Error::other("another program holds a lock on its folder"))
}

/// Removes a stale socket file. Fails if the socket has a listener, or if the file is not a socket.
fn clear(path: &Path) -> Result<(), SocketError> {
    let failed = |source| SocketError::Io { path: path.to_owned(), source };
    let found = match fs::symlink_metadata(path) {
        Ok(found) => found,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(failed(error)),
    };
    if !found.file_type().is_socket() {
        return Err(SocketError::NotASocket(path.to_owned()));
    }
    match UnixStream::connect(path) {
        Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => {
            logging::info!(path = %path.display(), "replacing the socket of a node that is gone");
            fs::remove_file(path).map_err(failed)
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        // Success, a full backlog or a denied permission: assume that a node is listening.
        _ => Err(SocketError::Live(path.to_owned())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn folder() -> tempfile::TempDir {
        tempfile::tempdir().expect("a temporary folder")
    }

    fn mode(path: &Path) -> u32 {
        fs::symlink_metadata(path).expect("it is there").mode() & 0o777
    }

    #[tokio::test]
    async fn socket_and_its_folder_are_private_and_go_away_with_it() {
        let folder = folder();
        let path = folder.path().join("banyan/lab.sock");
        let socket = Socket::bind(&path).expect("it is free");
        assert_eq!((mode(&path), mode(path.parent().expect("it has one"))), (0o600, 0o700));
        drop(socket);
        assert!(!path.exists());
    }

    #[tokio::test]
    async fn socket_of_a_group_stays_open_beside_a_private_one_and_when_it_is_bound_again() {
        let folder = folder();
        let path = folder.path().join("banyan/lab.sock");
        let mut endpoints =
            bind_for_group(&path, rustix::process::getegid().as_raw()).expect("it is free").endpoints.into_inner();
        let _private = Socket::bind(&path.with_file_name("other.sock")).expect("it is free");
        assert_eq!((mode(&path), mode(folder_of(&path))), (0o660, 0o711));
        fs::remove_dir_all(folder_of(&path)).expect("removes");
        endpoints.check(folder.path());
        assert_eq!((mode(&path), mode(folder_of(&path))), (0o660, 0o711));
    }

    #[tokio::test]
    async fn stale_socket_is_replaced_and_live_one_is_refused() {
        let folder = folder();
        let path = folder.path().join("lab.sock");
        let stale = std::os::unix::net::UnixListener::bind(&path).expect("it is free");
        assert!(matches!(Socket::bind(&path), Err(SocketError::Live(_))));
        drop(stale);
        assert!(path.exists(), "as after a kill");
        let socket = Socket::bind(&path).expect("nobody answers any more");
        assert!(matches!(Socket::bind(&path), Err(SocketError::Live(_))));
        drop(socket);
    }

    #[tokio::test]
    async fn file_that_is_no_socket_is_never_touched() {
        let folder = folder();
        let path = folder.path().join("lab.sock");
        fs::write(&path, "mine").expect("writes");
        assert!(matches!(Socket::bind(&path), Err(SocketError::NotASocket(_))));
        assert_eq!(fs::read(&path).expect("reads"), b"mine");
        let link = folder.path().join("link.sock");
        std::os::unix::fs::symlink(&path, &link).expect("links");
        assert!(matches!(Socket::bind(&link), Err(SocketError::NotASocket(_))));
    }

    #[tokio::test]
    async fn socket_of_a_successor_is_left_alone() {
        let folder = folder();
        let path = folder.path().join("lab.sock");
        let socket = Socket::bind(&path).expect("it is free");
        fs::remove_file(&path).expect("removes");
        let _successor = Socket::bind(&path).expect("it is free again");
        drop(socket);
        assert!(path.exists());
    }

    #[tokio::test]
    async fn removed_socket_is_bound_again_while_connections_are_awaited() {
        let folder = folder();
        let path = folder.path().join("banyan/lab.sock");
        let socket = Socket::bind(&path).expect("it is free");
        fs::remove_dir_all(folder.path().join("banyan")).expect("removes");
        let connect = async {
            while connect(&path).await.is_err() {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        let both = async { tokio::join!(socket.accept(), connect).0 };
        tokio::time::timeout(Duration::from_secs(60), both).await.expect("it is back").expect("a connection");
        assert_eq!((mode(&path), mode(folder_of(&path))), (0o600, 0o700));
    }

    #[tokio::test]
    async fn default_socket_follows_a_logout_and_a_login() {
        let folder = folder();
        let (runtime, fallback) = (folder.path().join("run"), folder.path().join("banyan-7"));
        let (primary, secondary) = (runtime.join("banyan/lab.sock"), fallback.join("lab.sock"));
        let mut endpoints = Socket::bind(&primary).expect("it is free").endpoints.into_inner();
        endpoints.is_default = true;
        fs::remove_dir_all(&runtime).expect("removes");
        endpoints.check(&fallback);
        assert!(!runtime.exists(), "the runtime folder is the system's");
        assert!(connect(&secondary).await.is_ok());
        fs::create_dir(&runtime).expect("makes");
        endpoints.check(folder_of(&primary));
        assert!(connect(&primary).await.is_ok());
        assert!(!secondary.exists());
    }

    #[tokio::test]
    async fn path_is_taken_back_only_when_a_successor_has_left_it() {
        let folder = folder();
        let path = folder.path().join("lab.sock");
        let mut endpoints = Socket::bind(&path).expect("it is free").endpoints.into_inner();
        fs::remove_file(&path).expect("removes");
        let successor = Socket::bind(&path).expect("it is free again");
        endpoints.check(folder.path());
        assert!(endpoints.primary.bound.is_none());
        drop(successor);
        endpoints.check(folder.path());
        assert!(connect(&path).await.is_ok());
    }

    #[tokio::test]
    async fn longest_path_is_accepted_and_a_longer_one_refused() {
        let folder = folder();
        let room = PATH_BYTES_MAX - folder.path().as_os_str().len() - 1;
        assert!(Socket::bind(&folder.path().join("x".repeat(room))).is_ok());
        let error = Socket::bind(&folder.path().join("x".repeat(room + 1))).expect_err("it is too long");
        assert!(error.to_string().contains(&format!("{} bytes", PATH_BYTES_MAX + 1)), "{error}");
    }

    #[test]
    fn folder_follows_the_runtime_directory_or_falls_back_to_one_of_the_user() {
        let folder = folder();
        let nowhere = folder.path().join("nowhere");
        let here = folder.path().to_owned();
        assert_eq!(default_folder(Some(here.clone()), &nowhere, 7), here.join("banyan"));
        assert_eq!(default_folder(Some("relative".into()), &here, 7), here.join("banyan"));
        assert_eq!(default_folder(None, &here, 7), here.join("banyan"));
        assert_eq!(default_folder(Some(nowhere.clone()), &nowhere, 7), Path::new("/tmp/banyan-7"));
    }
}
