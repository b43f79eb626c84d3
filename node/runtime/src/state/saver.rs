//! Writes a state file in the background, so that the core task never waits for the disk.

use banyan_system::{logging, spawn_blocking, state_file::StateFile};
use tokio::{sync::watch, task::JoinHandle};

/// The writer of one file. The default writes nothing, for a node without a data directory.
#[derive(Debug, Default)]
pub(crate) struct Saver(Option<(watch::Sender<String>, JoinHandle<()>)>);

impl Saver {
    /// Starts the writer of `file`, which now holds `text`. `what` names the content in the log.
    pub(crate) fn start(file: StateFile, text: String, what: &'static str) -> Self {
        let (texts, latest) = watch::channel(text);
        Self(Some((texts, banyan_system::spawn(write(file, latest, what)))))
    }

    /// Schedules a rewrite of the file, unless `text` is already its content.
    pub(crate) fn save(&self, text: String) {
        if let Some((texts, _)) = &self.0
            && *texts.borrow() != text
        {
            texts.send_replace(text);
        }
    }

    /// Waits until the file is written, and stops the writer.
    pub(crate) async fn close(&mut self) {
        if let Some((texts, writer)) = self.0.take() {
            drop(texts);
            let _ = writer.await;
        }
    }
}

/// Writes each new text from `latest` to `file`, one write at a time. Skips texts that are replaced meanwhile.
async fn write(file: StateFile, mut latest: watch::Receiver<String>, what: &'static str) {
    let mut has_failed = false;
    while latest.changed().await.is_ok() {
        let (file, text) = (file.clone(), latest.borrow_and_update().clone());
        let Ok(written) = spawn_blocking(move || file.write(text.as_bytes())).await else { continue };
        if let Err(error) = &written
            && !has_failed
        {
            logging::warn!(%error, "cannot store {what}; is the disk full?");
        }
        has_failed = written.is_err();
    }
}
