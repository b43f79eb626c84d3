//! The client's side of `banyan send`: one [full-duplex request](banyan_api::send) that describes the transfer. The node may
//! run as another user, so it asks this process to read the files that it cannot open.

use std::{fs::File, sync::Arc};

use banyan_api::send::{
    DATA, FRAME_BYTES_MAX, Frames, NodeMessage, Retire, UNREAD, decode, encode, frame, order_frames,
};
use banyan_files::library::{Listing, Order, Unread};
use bytes::Bytes;
use tokio::sync::{mpsc, oneshot};
use tokio_util::task::AbortOnDropHandle;

use super::{Client, Exit, Failure, Outcome, Streamed};
use crate::views::library::JobView;

/// Hands `order` to the node, and waits until it has read the files. Returns the job, and the task that goes on reading
/// for the node.
pub(crate) async fn begin(client: &Client, order: Order) -> Outcome<(JobView, AbortOnDropHandle<Option<()>>)> {
    let bytes =
        encode(&order).ok_or_else(|| Failure::usage("its path is not UTF-8", "rename the folder that it is in"))?;
    let (answers, body) = mpsc::channel(1);
    let write = async {
        for frame in order_frames(&bytes) {
            answers.send(frame).await.ok()?;
        }
        Some(())
    };
    // If the order cannot be written, the response says why.
    let response = tokio::join!(client.converse("/v1/send", body), write).0?;
    drop(bytes);
    let (begun, job) = oneshot::channel();
    let reader =
        AbortOnDropHandle::new(banyan_system::spawn(answer(Arc::new(order.listing), response, answers, begun)));
    Ok((job.await.map_err(|_| gone())??, reader))
}

/// Lets the node forget the nodes that `choices` select, and that are off. Returns their names.
pub(crate) async fn retire(client: &Client, choices: Vec<String>) -> Outcome<Vec<String>> {
    let (request, body) = mpsc::channel(1);
    request.try_send(frame(&[&encode(&Retire { retire: choices }).unwrap_or_default()])).expect("the channel is new");
    drop(request);
    let mut response = client.converse("/v1/send", body).await?;
    match Frames::new(&mut response.body).next(FRAME_BYTES_MAX).await.and_then(|bytes| decode(&bytes)) {
        Some(NodeMessage::Retired(names)) => Ok(names),
        Some(NodeMessage::Refused(error)) if error.code == "not_found" => {
            Err(Failure::new(Exit::NotFound, error.message, "give a node that a transfer lists as gone"))
        }
        Some(NodeMessage::Refused(error)) => Err(error.into()),
        _ => Err(gone()),
    }
}

fn gone() -> Failure {
    Failure::new(Exit::Unreachable, "the node went away", "start it again with `banyan run`")
}

/// Handles the node's messages until they end.
async fn answer(
    listing: Arc<Listing>,
    mut response: Streamed,
    answers: mpsc::Sender<Bytes>,
    begun: oneshot::Sender<Outcome<JobView>>,
) -> Option<()> {
    let (mut frames, mut begun, mut open) = (Frames::new(&mut response.body), Some(begun), None);
    loop {
        match decode(&frames.next(FRAME_BYTES_MAX).await?)? {
            NodeMessage::Begun(job) => begun.take()?.send(Ok(*job)).ok()?,
            NodeMessage::Refused(error) => begun.take()?.send(Err(error.into())).ok()?,
            NodeMessage::Retired(_) => return None,
            NodeMessage::Read { file, offset, bytes } => {
                let (listing, mut last) = (Arc::clone(&listing), open.take());
                let read = move || (read(&listing, &mut last, (file, offset), bytes.min(FRAME_BYTES_MAX)), last);
                let (read, last) = banyan_system::spawn_blocking(read).await.ok()?;
                open = last;
                let answer = match read {
                    Ok(bytes) => frame(&[&[DATA], &bytes]),
                    Err(unread) => frame(&[&[UNREAD], &encode(&unread)?]),
                };
                answers.send(answer).await.ok()?;
            }
        }
    }
}

/// Reads `bytes` bytes from `offset` of the listing's `file`. `last` keeps the file open for the next read. Blocks.
fn read(
    listing: &Listing,
    last: &mut Option<(usize, File)>,
    (file, offset): (usize, u64),
    bytes: usize,
) -> Result<Vec<u8>, Unread> {
    let opened = match last.take().filter(|(index, _)| *index == file) {
        Some((_, opened)) => opened,
        None => listing.open(file)?,
    };
    let mut buffer = vec![0; bytes];
    listing.read((file, &last.insert((file, opened)).1), offset, &mut buffer).map(|()| buffer)
}
