//! Admission control (the *authenticator*). It runs the handshake on the first stream of each connection, and rate-limits hosts
//! that fail the handshake. The rules are in [`banyan_proto::admission`].

use std::{
    future::{Future, poll_fn},
    io,
    net::IpAddr,
    path::PathBuf,
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicU64, Ordering},
    },
    task::{Context, Poll},
    time::{Duration, Instant},
};

use banyan_gossip::{MeshName, PeerId};
use banyan_proto::admission::{
    ANSWER_BYTES, Admitted, Binding, Dialing, FailureLimiter, Fingerprint, GRANT_BYTES, HELLO_BYTES, InviteId, Keyring,
    Listening, MeshKey, NotAdmitted, PROOF_BYTES, grant, hinting_nonce, read_grant,
};
use banyan_system::{lock, logging, now_ms, random};
use futures::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use libp2p::core::muxing::{StreamMuxerBox, StreamMuxerExt};
use tokio::{sync::watch, time::timeout};

use super::{
    Stream,
    refused_peers::{RefusedPeer, RefusedPeers},
    transport::Refused,
};
use crate::keys::{KeyError, KeyFileError, KeyStore};

/// How long a dialer waits for the listener to read its refusal.
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(1);

/// A host's keys, invitations and rate limit. Clones share them.
///
/// After a key is removed, the host closes every connection that does not prove one of the remaining keys within 5 s.
#[derive(Debug, Clone, Default)]
pub struct Authenticator(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    keyring: Mutex<Keyring>,
    /// Locked after `keyring`, if both are.
    store: Mutex<KeyStore>,
    /// Notified when a key is no longer accepted.
    removals: watch::Sender<()>,
    limiter: Mutex<FailureLimiter>,
    refused_peers: Mutex<RefusedPeers>,
    refused: AtomicU64,
    ignored: AtomicU64,
}

/// Counts of the connections that were not admitted since this host started.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Refusals {
    /// Incoming and outgoing connections refused because the remote has another mesh, another key, or no key.
    pub refused: u64,
    /// Connections dropped without a handshake, because their host had failed too often.
    pub ignored: u64,
}

impl Authenticator {
    /// Creates an authenticator that admits peers with a key or an invitation from `keyring`. Changes are saved to `store`.
    #[must_use]
    pub fn new(keyring: Keyring, store: KeyStore) -> Self {
        Self(Arc::new(Shared { keyring: Mutex::new(keyring), store: Mutex::new(store), ..Shared::default() }))
    }

    /// The path of the file in which the keys are saved, if any.
    #[must_use]
    pub fn kept_in(&self) -> Option<PathBuf> {
        lock(&self.0.store).kept_in()
    }

    /// Whether the key was generated on this machine, and has not been changed since.
    #[must_use]
    pub fn is_key_generated(&self) -> bool {
        lock(&self.0.store).is_generated()
    }

    /// Whether `key` was removed on purpose, and has not been installed again.
    #[must_use]
    pub fn has_removed(&self, key: Fingerprint) -> bool {
        lock(&self.0.store).has_removed(key)
    }

    /// Gives a node that has no key yet the [key of its user](crate::keys::UserKey). Returns `false` if the user has none,
    /// and `may_generate` is false.
    pub fn adopt_user_key(&self, may_generate: bool) -> Result<bool, KeyFileError> {
        let mut keyring = self.keyring();
        let Some(keys) = lock(&self.0.store).adopt_user_key(may_generate)? else { return Ok(false) };
        self.replace(&mut keyring, keys);
        Ok(true)
    }

    /// Changes the keys or invitations. They are saved before they take effect. Removing a key, or using another one, ends
    /// the earlier invitations.
    ///
    /// # Errors
    /// The error of `change`, or [`KeyError::File`]. Nothing has changed then.
    pub fn change<E>(&self, change: impl FnOnce(&mut Keyring) -> Result<(), E>) -> Result<(), KeyError>
    where
        KeyError: From<E>,
    {
        let mut keyring = self.keyring();
        let mut changed = keyring.clone();
        change(&mut changed)?;
        changed.end_invites_of(&keyring);
        lock(&self.0.store).save(&keyring, &changed)?;
        self.replace(&mut keyring, changed);
        Ok(())
    }

    /// Puts `changed` into effect, and tells the hosts if their connections must prove a key again.
    fn replace(&self, keyring: &mut Keyring, changed: Keyring) {
        let before = std::mem::replace(keyring, changed);
        if !keyring.accepts_all(&before.fingerprints()) {
            self.0.removals.send_replace(());
        }
    }

    /// Changes whenever a key is no longer accepted.
    pub(super) fn removals(&self) -> watch::Receiver<()> {
        self.0.removals.subscribe()
    }

    /// Reads the key files again. Returns whether the keys have changed. If a file is missing, the current keys stay.
    pub fn reload(&self) -> Result<bool, KeyError> {
        let mut keyring = self.keyring();
        let Some(read) = lock(&self.0.store).reload(&keyring)? else { return Ok(false) };
        self.replace(&mut keyring, read);
        Ok(true)
    }

    /// The keys and invitations.
    pub fn keyring(&self) -> MutexGuard<'_, Keyring> {
        lock(&self.0.keyring)
    }

    fn limiter(&self) -> MutexGuard<'_, FailureLimiter> {
        lock(&self.0.limiter)
    }

    /// Whether the rate limit allows an incoming connection from `host`. Counts the connection as ignored if not.
    pub(super) fn allows_incoming(&self, host: Option<IpAddr>) -> bool {
        let heard = host.is_none_or(|host| self.limiter().admits(Instant::now(), host));
        if !heard {
            self.0.ignored.fetch_add(1, Ordering::Relaxed);
        }
        heard
    }

    /// Records for the rate limit whether an incoming connection from `host` was admitted.
    pub(super) fn record_outcome(&self, host: IpAddr, admitted: bool) {
        let now = Instant::now();
        if admitted { self.limiter().succeeded(now, host) } else { self.limiter().failed(now, host) }
    }

    /// The counts of refused connections.
    #[must_use]
    pub fn refusals(&self) -> Refusals {
        let read = |count: &AtomicU64| count.load(Ordering::Relaxed);
        Refusals { refused: read(&self.0.refused), ignored: read(&self.0.ignored) }
    }

    /// The nodes that were refused recently, and have not been admitted since.
    pub fn refused_peers(&self) -> Vec<RefusedPeer> {
        lock(&self.0.refused_peers).recent(Instant::now())
    }

    /// Marks the refused nodes that multicast DNS has found.
    pub(super) fn note_neighbours(&self, is_neighbour: impl Fn(&PeerId) -> bool) {
        lock(&self.0.refused_peers).note_neighbours(is_neighbour);
    }

    /// Runs the admission handshake on an outgoing connection.
    pub(super) async fn dial(&self, muxer: &mut StreamMuxerBox, binding: Binding) -> io::Result<()> {
        let peer = binding.listener;
        let mut is_refused = false;
        let done = self.try_dial(muxer, binding, &mut is_refused).await;
        if is_refused {
            return Err(self.refuse(muxer, peer, true).await);
        }
        done.inspect(|()| lock(&self.0.refused_peers).admitted(&peer))
    }

    /// Runs the admission handshake on an incoming connection.
    ///
    /// A connection that only ends is no refusal: the dialer may have been killed, or have preferred another address.
    pub(super) async fn listen(&self, muxer: &mut StreamMuxerBox, binding: Binding) -> io::Result<()> {
        let peer = binding.dialer;
        let Err(error) = self.try_listen(muxer, binding).await else {
            lock(&self.0.refused_peers).admitted(&peer);
            return Ok(());
        };
        if error.get_ref().is_some_and(|error| error.is::<NotAdmitted>()) {
            return Err(self.refuse(muxer, peer, false).await);
        }
        Err(error)
    }

    /// Asks the peer of an open connection for a proof. Returns its answer, with the state that verifies it.
    pub(super) async fn request_proof(
        &self,
        stream: &mut Stream,
        binding: Binding,
    ) -> io::Result<(Dialing, [u8; ANSWER_BYTES])> {
        let (dialing, hello) = Dialing::new(binding, hinting_nonce(random()?, &self.keyring()), None);
        Ok((dialing, exchange_hello(stream, &hello).await?))
    }

    /// Answers a [`Authenticator::request_proof`].
    pub(super) async fn prove_key(&self, stream: &mut Stream, binding: Binding) -> io::Result<()> {
        let mut hello = [0; HELLO_BYTES];
        stream.read_exact(&mut hello).await?;
        let heard = Listening::heard(binding, &hello, random()?, &self.keyring(), now_ms());
        let (_, answer) = heard.map_err(io::Error::other)?;
        stream.write_all(&answer).await?;
        stream.close().await
    }

    /// Counts the refusal of `peer`, closes its connection, and returns the error for the transport.
    async fn refuse(&self, muxer: &mut StreamMuxerBox, peer: PeerId, was_dialled: bool) -> io::Error {
        lock(&self.0.refused_peers).refused(Instant::now(), peer, was_dialled);
        self.0.refused.fetch_add(1, Ordering::Relaxed);
        let _ = poll_fn(|cx| muxer.poll_close_unpin(cx)).await; // at most a second
        io::Error::other(Refused::NotAdmitted)
    }

    /// Sets `is_refused` if the listener's proof is wrong. The result cannot say so: the listener may close the connection first.
    async fn try_dial(&self, muxer: &mut StreamMuxerBox, binding: Binding, is_refused: &mut bool) -> io::Result<()> {
        let mut stream = poll_fn(|cx| with_muxer(muxer, cx, |muxer, cx| muxer.poll_outbound_unpin(cx))).await?;
        drive_until(muxer, async {
            let (dialing, hello) = Dialing::new(binding, hinting_nonce(random()?, &self.keyring()), None);
            let answer = exchange_hello(&mut stream, &hello).await?;
            let proof = dialing.answered(&answer, &self.keyring());
            let Ok(proof) = proof else {
                *is_refused = true;
                let _ = timeout(REFUSAL_TIMEOUT, send_refusal(&mut stream)).await;
                return Err(io::Error::other(NotAdmitted));
            };
            stream.write_all(&proof).await?;
            stream.close().await
        })
        .await
    }

    async fn try_listen(&self, muxer: &mut StreamMuxerBox, binding: Binding) -> io::Result<()> {
        // A dialer that expected another peer at this address closes without a hello. That does not count as a refusal.
        let stream = poll_fn(|cx| with_muxer(muxer, cx, |muxer, cx| muxer.poll_inbound_unpin(cx))).await;
        let mut stream =
            stream.map_err(|error| io::Error::other(format!("the remote left before its hello: {error}")))?;
        drive_until(muxer, async {
            let mut hello = [0; HELLO_BYTES];
            stream.read_exact(&mut hello).await?;
            let heard = Listening::heard(binding, &hello, random()?, &self.keyring(), now_ms());
            let (listening, answer) = heard.map_err(io::Error::other)?;
            stream.write_all(&answer).await?;
            stream.flush().await?;
            let mut proof = [0; PROOF_BYTES];
            stream.read_exact(&mut proof).await?;
            let admitted = listening.proved(&proof, &self.keyring(), now_ms()).map_err(io::Error::other)?;
            if let Admitted::Invited(id) = admitted {
                // The key is read under the same lock: one that comes into use a moment later is not for this invitation.
                let mut granted = [0; GRANT_BYTES];
                let redeemed = self.change(|keyring| {
                    granted = grant(keyring);
                    keyring.redeem(id, now_ms())
                });
                redeemed.map_err(|error| {
                    logging::warn!("an invited node was turned away: {error}");
                    io::Error::other(NotAdmitted)
                })?;
                stream.write_all(&granted).await?;
                stream.close().await?;
                // The invited node closes the connection once it has the key, and then reconnects with that key.
                let _ = stream.read(&mut [0]).await;
                return Err(io::Error::other(Refused::Granted));
            }
            stream.close().await
        })
        .await
    }
}

/// Runs the handshake of a connection dialled with an invitation. Returns the mesh key, or `None` in an open mesh.
pub(super) async fn redeem(
    muxer: &mut StreamMuxerBox,
    binding: Binding,
    id: InviteId,
    secret: &[u8; 32],
) -> io::Result<Option<MeshKey>> {
    let mut stream = poll_fn(|cx| with_muxer(muxer, cx, |muxer, cx| muxer.poll_outbound_unpin(cx))).await?;
    let granted = drive_until(muxer, async {
        let (dialing, hello) = Dialing::new(binding, random()?, Some((id, secret)));
        let answer = exchange_hello(&mut stream, &hello).await?;
        let proof = dialing.answered(&answer, &Keyring::default()).map_err(io::Error::other)?;
        stream.write_all(&proof).await?;
        stream.flush().await?;
        let mut grant = [0; GRANT_BYTES];
        stream.read_exact(&mut grant).await?;
        Ok(read_grant(&grant))
    });
    let granted =
        granted.await.map_err(|error| if is_closed_by_remote(&error) { io::Error::other(NotAdmitted) } else { error });
    let _ = poll_fn(|cx| muxer.poll_close_unpin(cx)).await; // at most a second; there is nothing more to say
    granted
}

/// Tells the listener that its proof was wrong, by a proof of zeros, and waits until the listener ends the stream.
async fn send_refusal(stream: &mut (impl AsyncRead + AsyncWrite + Unpin)) -> io::Result<()> {
    stream.write_all(&[0; PROOF_BYTES]).await?;
    stream.flush().await?;
    stream.read(&mut [0]).await.map(drop)
}

/// Whether `error` means that the remote closed the connection.
fn is_closed_by_remote(error: &io::Error) -> bool {
    use io::ErrorKind as Kind;
    // A boxed muxer wraps the errors of its connection.
    let inner = error.get_ref().and_then(|inner| inner.downcast_ref::<io::Error>()).unwrap_or(error);
    matches!(inner.kind(), Kind::UnexpectedEof | Kind::ConnectionReset | Kind::ConnectionAborted | Kind::NotConnected)
}

async fn exchange_hello(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    hello: &[u8; HELLO_BYTES],
) -> io::Result<[u8; ANSWER_BYTES]> {
    stream.write_all(hello).await?;
    stream.flush().await?;
    let mut answer = [0; ANSWER_BYTES];
    stream.read_exact(&mut answer).await?;
    Ok(answer)
}

/// The identities of a connection's two ends, to which its handshake is bound.
pub(super) fn binding(mesh: &MeshName, dialer: PeerId, listener: PeerId) -> Binding {
    Binding { dialer, listener, mesh: mesh.clone() }
}

/// Polls for a stream, and drives the connection while there is none.
fn with_muxer<T>(
    muxer: &mut StreamMuxerBox,
    cx: &mut Context<'_>,
    mut poll: impl FnMut(&mut StreamMuxerBox, &mut Context<'_>) -> Poll<io::Result<T>>,
) -> Poll<io::Result<T>> {
    loop {
        if let Poll::Ready(stream) = poll(muxer, cx) {
            return Poll::Ready(stream);
        }
        match muxer.poll_unpin(cx) {
            Poll::Ready(Ok(_moved)) => {}
            Poll::Ready(Err(error)) => return Poll::Ready(Err(error)),
            Poll::Pending => return Poll::Pending,
        }
    }
}

/// Drives the connection until `work` on one of its streams completes.
async fn drive_until<T>(muxer: &mut StreamMuxerBox, work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    let mut work = std::pin::pin!(work);
    poll_fn(|cx| with_muxer(muxer, cx, |_, cx| work.as_mut().poll(cx))).await
}
