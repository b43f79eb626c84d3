//! Tracks the requests on one stream to a peer, and matches the peer's responses to them.
//!
//! A *follow* request subscribes to the pieces that the peer has of a package. A *blob* is a response that arrives in chunks,
//! such as a manifest.

use std::{collections::BTreeMap, time::Duration};

use banyan_library::{
    answer::Answer,
    bitfield::PieceSet,
    download::{End, RequestId},
    piece::{Piece, Selection},
    wire::{Blob, CHUNK_BYTES, Offer, Request, Response, WireError},
};

use super::{Attachment, OpenQuery, SourceEvent};

/// The pending requests on one stream, by request id.
#[derive(Debug, Default)]
pub(crate) struct Table {
    next: u64,
    pub(super) queries: BTreeMap<u64, (OpenQuery, Blob)>,
    /// The follow and push requests, each as (job id, attachment, response blob).
    follows: BTreeMap<u64, (u64, Attachment, Blob)>,
    pub(crate) requests: BTreeMap<u64, (u64, RequestId, Attachment, Vec<Selection>)>,
    /// Maps (job id, the download's request id) to the request id on the stream.
    ids: BTreeMap<(u64, RequestId), u64>,
}

impl Table {
    fn id(&mut self) -> u64 {
        self.next += 1;
        self.next
    }

    /// Whether any caller still waits for the response to a blob request.
    pub(super) fn has_queries(&self) -> bool {
        self.queries.values().any(|(query, _)| !query.answer.is_closed())
    }

    pub(crate) fn attach(&mut self, job: u64, attached: Attachment, out: &mut Vec<u8>) {
        let id = self.id();
        match &attached.offer {
            Some(offer) => Request::Push { id, offer: Offer::clone(offer) },
            None => Request::Follow { id, package: attached.manifest.id(), partial: attached.partial.to_vec() },
        }
        .put(out);
        self.follows.insert(id, (job, attached, Blob::default()));
    }

    /// The id of the follow or push request of `job`.
    pub(crate) fn follow(&self, job: u64) -> Option<u64> {
        self.follows.iter().find(|(_, (other, ..))| *other == job).map(|(id, _)| *id)
    }

    pub(crate) fn detach(&mut self, job: u64, out: &mut Vec<u8>) {
        let follows = self.follows.iter().filter(|(_, (other, ..))| *other == job);
        for id in follows.map(|(id, _)| *id).collect::<Vec<_>>() {
            Request::Unfollow { id }.put(out);
            self.follows.remove(&id);
        }
        // Blocks that are already in flight still arrive, and are dropped.
        for (id, (_, _, _, pieces)) in self.requests.iter().filter(|(_, (other, ..))| *other == job) {
            for selection in pieces {
                Request::Cancel { id: *id, piece: selection.piece.0 }.put(out);
            }
        }
        self.ids.retain(|(other, _), _| *other != job);
    }

    pub(crate) fn query(&mut self, query: OpenQuery, out: &mut Vec<u8>) {
        // Drop the queries whose callers have given up, or they would pile up for a silent peer.
        self.queries.retain(|_, (query, _)| !query.answer.is_closed());
        let id = self.id();
        Request::Query { id, query: query.what }.put(out);
        self.queries.insert(id, (query, Blob::default()));
    }

    pub(crate) fn pieces(
        &mut self,
        job: u64,
        attached: &Attachment,
        request: RequestId,
        pieces: Vec<Selection>,
        out: &mut Vec<u8>,
    ) {
        let (id, first, count) = (self.id(), pieces[0].piece.0, pieces.len() as u32);
        let partial = pieces.iter().copied().filter(|selection| !selection.is_whole()).collect();
        Request::Pieces { id, package: attached.manifest.id(), first, count, partial }.put(out);
        self.requests.insert(id, (job, request, attached.clone(), pieces));
        self.ids.insert((job, request), id);
    }

    pub(crate) fn cancel(&self, job: u64, request: RequestId, piece: Piece, out: &mut Vec<u8>) {
        if let Some(id) = self.ids.get(&(job, request)) {
            Request::Cancel { id: *id, piece: piece.0 }.put(out);
        }
    }

    /// Removes the finished request `id`, and returns the event for its job.
    fn finish(&mut self, id: u64, end: End) -> Result<JobEvent, WireError> {
        let over = self.requests.remove(&id).ok_or(WireError::Unasked("the end of what was not asked"))?;
        let (job, request, attached, _) = over;
        self.ids.remove(&(job, request));
        Ok(Some((attached, SourceEvent::Ended(request, end))))
    }

    pub(super) fn on_answer(&mut self, answer: Response) -> Result<JobEvent, WireError> {
        let unasked = || WireError::Unasked("an answer to what was not asked");
        match answer {
            Response::Blob { id, bytes } => {
                if let Some((query, blob)) = self.queries.get_mut(&id) {
                    blob.expect(bytes, Answer::blob_bytes_max(query.what))?;
                } else if let Some((_, attached, blob)) = self.follows.get_mut(&id) {
                    blob.expect(bytes, attached.manifest.piece_count().div_ceil(8) as usize)?;
                } else if id > self.next {
                    return Err(unasked());
                }
                self.on_chunk(id, &[])
            }
            Response::Has { id, ranges } => {
                Ok(self.follows.get(&id).map(|(_, attached, _)| (attached.clone(), SourceEvent::Has(ranges))))
            }
            Response::Push { id, state } => {
                let pushed = self.follows.get(&id).filter(|(_, attached, _)| attached.offer.is_some());
                Ok(pushed.map(|(_, attached, _)| (attached.clone(), SourceEvent::Push(state))))
            }
            // It concerns the stream, and no request.
            Response::Connect { .. } => Ok(None),
            Response::End { id } => self.finish(id, End::Sent),
            Response::Busy { id, after_ms } => self.finish(id, End::Busy(Duration::from_millis(after_ms.into()))),
            Response::Gone { id } => {
                if let Some((_, attached, _)) = self.follows.remove(&id) {
                    return Ok(Some((attached, SourceEvent::Down)));
                }
                if let Some((job, request, attached, _)) = self.requests.remove(&id) {
                    self.ids.remove(&(job, request));
                    return Ok(Some((attached, SourceEvent::Down)));
                }
                let known = self.queries.remove(&id).is_some() || id <= self.next;
                if known { Ok(None) } else { Err(unasked()) }
            }
        }
    }

    /// Handles a chunk of a catalog, a manifest or a set of pieces. Chunks of requests that are no longer pending are
    /// dropped.
    pub(super) fn on_chunk(&mut self, id: u64, bytes: &[u8]) -> Result<JobEvent, WireError> {
        if let Some((query, blob)) = self.queries.get_mut(&id) {
            blob.push(bytes)?;
            // A peer that sends a byte now and then must not keep the caller for ever.
            if bytes.len() == CHUNK_BYTES {
                query.progress.notify_one();
            }
            if let Some(bytes) = blob.take()
                && let Some((query, _)) = self.queries.remove(&id)
            {
                let _ = query.answer.send(Ok(bytes));
            }
        } else if let Some((_, attached, blob)) = self.follows.get_mut(&id) {
            blob.push(bytes)?;
            if let Some(bytes) = blob.take() {
                let have = PieceSet::from_bytes(&bytes, attached.manifest.piece_count())
                    .map_err(|_| WireError::Unasked("a set of pieces of another package"))?;
                return Ok(Some((attached.clone(), SourceEvent::Up(have))));
            }
        } else if id > self.next {
            return Err(WireError::Unasked("a part of what was not asked"));
        }
        Ok(None)
    }
}

/// An event and the job to deliver it to, if any.
type JobEvent = Option<(Attachment, SourceEvent)>;
