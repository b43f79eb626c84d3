//! Stream authentication by batch signatures: *seals* are the origin's signatures on a signed track.
//!
//! The origin signs its objects in *groups*. A [`Seal`] is a signature over the mesh, the track, the epoch (the publication's
//! number), the group's first and end positions, and the BLAKE3 hash of all frames between. Each group is verified alone, so a
//! reader may begin with any group and skip any; the positions show gaps.
//!
//! Relays pass frames on at once, but a seal only after verifying it. So a seal that does not fit its frames proves
//! that the direct parent has forged data. A relay that has passed on frames without a valid seal retracts them
//! ([`super::Frame::Retract`]). See `docs/decisions/0011-seals.md`.

use std::time::{Duration, Instant};

use banyan_gossip::{Keys, MeshName, PeerId, Signed, TrackName};
use blake3::Hasher;

use super::{
    Track,
    frame::{CHUNK_BYTES_MAX, Chunk, HEADER_BYTES},
    pull::PullError,
    ring::{Position, Push},
};

/// Maximum size of a group in bytes, headers included.
pub const GROUP_BYTES_MAX: usize = 16 * (CHUNK_BYTES_MAX + HEADER_BYTES);
/// Maximum unsealed bytes in flight or in a track's ring buffer. At the limit a parent stops sending and the origin stops
/// publishing. A child accepts one chunk beyond the limit.
pub const TAIL_BYTES_MAX: usize = 2 * GROUP_BYTES_MAX;
/// Maximum number of retractions that a parent may send between two seals.
const RETRACTIONS_MAX: u32 = 16;

/// Unsealed data of fewer bytes than this is sealed after `SMALL_PAUSE`, so that a slow track's objects are hardly delayed.
const SMALL_BYTES: usize = 16 * 1024;
/// Minimum interval between seals while fewer than `SMALL_BYTES` are unsealed.
const SMALL_PAUSE: Duration = Duration::from_millis(4);
/// Minimum interval between seals of groups that are not full. Each seal costs every node about 50 µs.
const SEAL_INTERVAL_MIN: Duration = Duration::from_millis(25);
/// Bytes hashed in one call: enough for BLAKE3 to use SIMD.
const GATHER_BYTES: usize = 32 * 1024;

/// The origin's signature over the frames between two positions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Seal {
    /// The first position of the group.
    pub from: Position,
    /// The position after the group. Equal to `from` in the track's last seal, which covers nothing.
    pub upto: Position,
    /// Whether the track ends here.
    pub last: bool,
    /// The origin's signature.
    pub signature: [u8; 64],
}

/// The chunks that one seal covers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Group {
    /// The first position of the group.
    pub from: Position,
    /// The position after the group.
    pub upto: Position,
    /// The chunks between the two positions.
    pub chunks: Vec<Chunk>,
}

impl Group {
    /// The first group of `chunks`. A group holds either whole objects or a part of one object. So a reader can verify its data
    /// no matter at which object it starts.
    pub(super) fn first_of<'a>(from: Position, chunks: impl Iterator<Item = (u32, &'a Chunk)>) -> Option<Self> {
        let (mut taken, mut bytes, mut whole) = (Vec::new(), 0, 0);
        for (index, chunk) in chunks {
            bytes += chunk.wire.len();
            if bytes > GROUP_BYTES_MAX && !taken.is_empty() {
                break;
            }
            taken.push(chunk.clone());
            if chunk.last {
                whole = taken.len();
                if index as usize >= taken.len() {
                    // This chunk ends an object that began in an earlier group.
                    break;
                }
            }
        }
        taken.truncate(if whole > 0 { whole } else { taken.len() });
        let upto = taken.iter().fold(from, |position, chunk| position.after(chunk));
        (upto != from).then_some(Self { from, upto, chunks: taken })
    }
}

/// The publication for which seals are valid.
#[derive(Debug, Clone)]
pub struct Scope {
    /// The mesh.
    pub mesh: MeshName,
    /// The track.
    pub track: TrackName,
    /// The epoch.
    pub epoch: u64,
    /// The publisher.
    pub origin: PeerId,
}

/// The error for a seal that is not the origin's signature over these frames.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the seal is not the origin's for these objects")]
pub struct Forged;

impl Scope {
    /// Seals a group. The seal is valid only if `keys` are the origin's.
    #[must_use]
    pub fn seal(&self, keys: &dyn Keys, group: &Group) -> Seal {
        self.sign(keys, group.from, group.upto, false, &group.chunks)
    }

    /// Creates the final seal, which says that the track ends at `at`.
    #[must_use]
    pub fn seal_end(&self, keys: &dyn Keys, at: Position) -> Seal {
        self.sign(keys, at, at, true, &[])
    }

    fn sign(&self, keys: &dyn Keys, from: Position, upto: Position, last: bool, chunks: &[Chunk]) -> Seal {
        let digest = self.digest(from, upto, last, chunks);
        let signature = keys.sign(&Signed::seal(&self.mesh, &digest));
        Seal { from, upto, last, signature }
    }

    /// Checks that the origin has sealed exactly these chunks.
    ///
    /// # Errors
    /// [`Forged`]: the peer that passed on frames and seal is at fault.
    pub fn verify(&self, keys: &dyn Keys, seal: &Seal, chunks: &[Chunk]) -> Result<(), Forged> {
        let mut position = seal.from;
        for chunk in chunks {
            if chunk.id != position.id || chunk.first != (position.chunk == 0) {
                return Err(Forged);
            }
            position = position.after(chunk);
        }
        let digest = self.digest(seal.from, seal.upto, seal.last, chunks);
        let signed = position == seal.upto
            && seal.last == chunks.is_empty()
            && keys.verify(&self.origin, &Signed::seal(&self.mesh, &digest), &seal.signature);
        if signed { Ok(()) } else { Err(Forged) }
    }

    fn digest(&self, from: Position, upto: Position, last: bool, chunks: &[Chunk]) -> [u8; 32] {
        let mut hasher = Hasher::new_derive_key("banyan seal v1");
        let name = self.track.as_str().as_bytes();
        hasher.update(&(name.len() as u64).to_be_bytes()).update(name);
        hasher.update(&self.epoch.to_be_bytes());
        for position in [from, upto] {
            hasher.update(&position.id.to_be_bytes()).update(&position.chunk.to_be_bytes());
        }
        hasher.update(&[u8::from(last)]);
        // The headers say where each payload ends.
        for chunk in chunks {
            hasher.update(&chunk.wire[..HEADER_BYTES]);
        }
        hasher.update(hash_payloads(chunks).as_bytes());
        *hasher.finalize().as_bytes()
    }
}

/// The BLAKE3 hash of the concatenated payloads. Small ones are batched, since BLAKE3 is several times as fast on large inputs.
fn hash_payloads(chunks: &[Chunk]) -> blake3::Hash {
    let (mut hasher, mut gathered) = (Hasher::new(), Vec::new());
    for chunk in chunks {
        let payload = &chunk.wire[HEADER_BYTES..];
        if gathered.is_empty() && payload.len() >= GATHER_BYTES / 2 {
            hasher.update(payload);
            continue;
        }
        let mut rest = payload;
        while !rest.is_empty() {
            let (now, later) = rest.split_at(rest.len().min(GATHER_BYTES - gathered.len()));
            gathered.extend_from_slice(now);
            rest = later;
            if gathered.len() == GATHER_BYTES {
                hasher.update(&gathered);
                gathered.clear();
            }
        }
    }
    hasher.update(&gathered).finalize()
}

/// The timing of the origin's seals.
#[derive(Debug, Default)]
pub struct Pace {
    last: Option<Instant>,
}

impl Pace {
    /// The time at which `tail_bytes` of unsealed data must be sealed. A slow track's objects are sealed singly and at once, a
    /// fast track's in large groups.
    #[must_use]
    pub fn due(&self, now: Instant, tail_bytes: usize) -> Instant {
        let pause = if tail_bytes < SMALL_BYTES { SMALL_PAUSE } else { SEAL_INTERVAL_MIN };
        match self.last {
            Some(last) if tail_bytes < GROUP_BYTES_MAX => now.max(last + pause),
            _ => now,
        }
    }

    /// Notes that a group was sealed.
    pub fn sealed(&mut self, now: Instant) {
        self.last = Some(now);
    }
}

/// The chunks of one stream since its last seal.
#[derive(Debug, Default)]
pub struct Unsealed {
    /// The position of the first chunk, once it is known.
    begin: Option<Position>,
    chunks: Vec<Chunk>,
    bytes: usize,
    retractions: u32,
}

impl Unsealed {
    /// Records `chunk` at `position`. The ring checks that chunks are consecutive.
    ///
    /// # Errors
    /// [`PullError::Unsealed`]: the chunk was not recorded, and must not be forwarded.
    pub fn push(&mut self, position: Position, chunk: &Chunk) -> Result<(), PullError> {
        if self.bytes >= TAIL_BYTES_MAX {
            return Err(PullError::Unsealed);
        }
        debug_assert_eq!(chunk.count, 1, "what is sealed is read frame by frame");
        self.begin.get_or_insert(position);
        self.bytes += chunk.wire.len();
        self.chunks.push(chunk.clone());
        Ok(())
    }

    /// Pushes all chunks since the last seal into `track`. Returns the result of the last push.
    pub(super) fn push_to(&self, track: &mut Track, now: Instant, ticket: u64) -> Push {
        let pushed = self.positions().zip(&self.chunks);
        pushed.map(|(position, chunk)| track.push(now, ticket, position, chunk.clone())).last().unwrap_or(Push::Skipped)
    }

    /// Whether no chunk waits for a seal.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.chunks.is_empty()
    }

    /// Discards all chunks, because no seal will arrive for them on this stream.
    pub fn clear(&mut self) {
        (self.begin, self.bytes) = (None, 0);
        self.chunks.clear();
    }

    /// Discards the chunks from position `to` on, which the parent has retracted.
    ///
    /// # Errors
    /// [`PullError::Unsealed`] after too many retractions since the last seal.
    pub fn retract(&mut self, to: Position) -> Result<(), PullError> {
        self.retractions += 1;
        if self.retractions > RETRACTIONS_MAX {
            return Err(PullError::Unsealed);
        }
        let kept = self.positions().take_while(|position| *position < to).count();
        self.chunks.truncate(kept);
        self.bytes = self.chunks.iter().map(|chunk| chunk.wire.len()).sum();
        Ok(())
    }

    /// The position of each chunk.
    fn positions(&self) -> impl Iterator<Item = Position> + '_ {
        let mut next = self.begin.unwrap_or(Position { id: 0, chunk: 0 });
        self.chunks.iter().map(move |chunk| {
            let after = next.after(chunk);
            std::mem::replace(&mut next, after)
        })
    }

    /// Verifies `seal` against the received chunks. This is the expensive step.
    ///
    /// # Errors
    /// [`Forged`]: the parent is at fault.
    pub fn verify(&self, scope: &Scope, keys: &dyn Keys, seal: &Seal) -> Result<(), Forged> {
        let follows = self.begin.is_none_or(|begin| begin == seal.from);
        if follows { scope.verify(keys, seal, self.group(seal)) } else { Err(Forged) }
    }

    /// The chunks that `seal` covers.
    #[must_use]
    pub fn group(&self, seal: &Seal) -> &[Chunk] {
        &self.chunks[..self.positions().take_while(|position| *position < seal.upto).count()]
    }

    /// Drops the chunks that the verified `seal` covers.
    pub fn sealed(&mut self, seal: &Seal) {
        let count = self.group(seal).len();
        self.bytes -= self.chunks.drain(..count).map(|chunk| chunk.wire.len()).sum::<usize>();
        (self.begin, self.retractions) = (Some(seal.upto), 0);
    }
}
