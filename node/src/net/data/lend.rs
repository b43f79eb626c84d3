//! The lender's side of a loan: responds to a descendant's requests for chunks (see [`crate::relay::stripes`]).

use std::{convert::Infallible, sync::Arc};

use bytes::{Bytes, BytesMut};
use futures::{AsyncRead, AsyncReadExt, AsyncWrite};

use super::{DataError, feeder::Sent, frames::Frames, line::Line, write_flushed};
use crate::{
    net::{pace::SharedPace, writing::BATCH_BYTES},
    relay::{Decoder, Frame, stripes},
};

/// Serves a borrower's requests until the stream breaks. If `yields` holds a rate limiter, live tracks get priority.
/// Cancel by dropping.
pub(crate) async fn lend(
    line: &Line,
    stream: impl AsyncRead + AsyncWrite + Unpin,
    sent: &Sent,
    yields: Option<SharedPace>,
) -> Result<Infallible, DataError> {
    let (from_borrower, mut to_borrower) = stream.split();
    let mut asks = Frames::new(from_borrower, Arc::default(), Decoder::default());
    let mut answers = BytesMut::new();
    Frame::Lent(Bytes::new()).encode(&mut answers);
    loop {
        write_flushed(&mut to_borrower, &answers).await?;
        sent.count_lent(answers.len());
        answers.clear();
        let mut next = Some(asks.next().await?);
        while let Some(frame) = next {
            let Frame::Borrow(stub) = frame else { return Err(DataError::NoLoan) };
            let answer = stripes::lend(&line.lock(), &stub);
            answer.encode(&mut answers);
            next = if answers.len() < BATCH_BYTES { asks.ready()? } else { None };
        }
        if let Some(pace) = &yields {
            pace.wait_for_live(answers.len() as u64).await;
        }
    }
}
