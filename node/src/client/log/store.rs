//! Reading a log's earlier lines again, when the node [asks](banyan_api::store) for them.

use std::{
    io,
    time::{Duration, Instant},
};

use banyan_runtime::logfile::{DiskFile, History};
use banyan_system::spawn_blocking;
use tokio::{sync::mpsc, time::sleep};

use super::{Log, News, READ_ATTEMPTS};
use crate::client::Outcome;

/// Maximum number of cached read cursors. A compressed file would otherwise be read from its start each time.
const CURSORS_MAX: usize = 8;
/// The files of these cursors are closed after this long without a request.
const IDLE_MAX: Duration = Duration::from_secs(60);
/// The pause before the request is made again.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// A reader of earlier lines, and the id of its next one.
type Cursor = (u64, History<DiskFile>);

impl Log {
    /// Answers the node's requests for lines of the publication with the number `epoch`. Never returns.
    pub(super) async fn serve_store(&self, epoch: u64) {
        loop {
            // The publication's own request reports a lost node.
            let _ = self.answer_questions(epoch).await;
            sleep(RETRY_PAUSE).await;
        }
    }

    async fn answer_questions(&self, epoch: u64) -> Outcome {
        let (answers, body) = mpsc::channel(1);
        let path = format!("/v1/tracks/{}/publish?store={epoch}", self.plan.track);
        let mut questions = self.client.converse(&path, body).await?;
        let (mut cursors, mut question) = (Vec::new(), Vec::new());
        loop {
            let chunk = tokio::select! {
                chunk = questions.chunk() => chunk,
                () = sleep(IDLE_MAX), if !cursors.is_empty() => {
                    cursors.clear();
                    continue;
                }
            };
            let Ok(Some(chunk)) = chunk else { return Ok(()) };
            question.extend(chunk);
            if question.pop_if(|byte| *byte == b'\n').is_none() {
                continue;
            }
            let wanted = String::from_utf8(std::mem::take(&mut question)).ok().and_then(|id| id.parse().ok());
            let Ok((first, lines)) =
                self.read_again(&mut cursors, wanted.ok_or_else(|| self.client.not_understood())?).await
            else {
                return Ok(());
            };
            let head = format!("{first} {}\n", lines.len());
            if answers.send([head.as_bytes(), &lines].concat().into()).await.is_err() {
                return Ok(());
            }
        }
    }

    /// The first lines from the id `wanted` on that the files still have, and the id of the first.
    async fn read_again(&self, cursors: &mut Vec<Cursor>, wanted: u64) -> io::Result<(u64, Vec<u8>)> {
        let mut known = cursors.iter().position(|(next, _)| *next == wanted).map(|index| cursors.remove(index).1);
        let mut attempts = 0;
        loop {
            let is_fresh = known.is_none();
            attempts += u32::from(is_fresh);
            let (first, mut history) = match known.take() {
                Some(history) => (wanted, history),
                None => self
                    .tail
                    .with(move |tail| tail.lines_from(Instant::now(), wanted))
                    .await
                    .map(|it| (it.first, it))?,
            };
            let (read, history) = spawn_blocking(move || (history.read(), history)).await?;
            match read {
                Ok(Some(lines)) => {
                    let next = first + lines.iter().filter(|byte| **byte == b'\n').count() as u64;
                    cursors.push((next, history));
                    cursors.drain(..cursors.len().saturating_sub(CURSORS_MAX));
                    return Ok((first, lines));
                }
                Ok(None) if is_fresh => return Ok((first.max(wanted.saturating_add(1)), Vec::new())),
                Err(error) if error.kind() == io::ErrorKind::InvalidData && attempts < READ_ATTEMPTS => {}
                Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                    let text = format!("earlier lines of {} cannot be read again: {error}", self.plan.path.display());
                    self.tell(News::Mishap(&text));
                    return Ok((history.end_of_stretch().max(first + 1), Vec::new()));
                }
                Err(error) if is_fresh => return Err(error),
                Ok(None) | Err(_) => {}
            }
        }
    }
}
