//! The program that this node's user has chosen to run when something that was pushed or sent is in place.

use std::{
    path::{Path, PathBuf},
    process::Stdio,
    sync::Arc,
    time::Duration,
};

use tokio::{process::Command, time::timeout};

use super::{Job, LibraryError, Shared, lock};

/// A program that has not ended after this time is killed.
const RUN_TIMEOUT: Duration = Duration::from_secs(600);

impl Shared {
    /// Delivers a package that was in `folder` before the job began. It arrives only if the inbox lacked its file, as after
    /// a failed delivery.
    pub(super) async fn deliver_again(self: &Arc<Self>, job: &Arc<Job>, folder: PathBuf) -> Result<(), LibraryError> {
        if self.deliver(job).await? {
            if let Some((_, changes)) = &mut *lock(&job.changes)
                && !changes.is_any()
            {
                changes.added = 1;
            }
            self.run_on_arrival(job, folder).await;
        }
        Ok(())
    }

    /// Runs the program, if there is one and the job's package was pushed into `folder`. Its failure does not fail the
    /// job, since the package is in place. The pusher is told of it.
    pub(super) async fn run_on_arrival(&self, job: &Job, folder: PathBuf) {
        let Some((program, pusher)) = self.on_arrival.as_deref().zip(job.pusher()) else { return };
        job.set_phase("running", "running its program");
        let label = lock(&self.state).labels.get(&pusher.to_string()).cloned().unwrap_or_default();
        let file = job.delivered.get().map(|file| file.display().to_string()).unwrap_or_default();
        let variables = [
            ("BANYAN_NAME", job.name.clone()),
            ("BANYAN_FILE", file),
            ("BANYAN_SENDER", pusher.to_string()),
            ("BANYAN_SENDER_LABEL", label),
        ];
        let ran =
            self.stop.run_until_cancelled(job.cancelled.run_until_cancelled(run(program, &folder, variables))).await;
        if let Some(Err(reason)) = ran.flatten() {
            tracing::warn!(name = job.name, program = %program.display(), reason, "the program for arrivals has failed");
            job.add_remark(format!("its program for arrivals {reason}"));
        }
    }
}

/// Runs `program` with `folder` as its argument. Its errors go to the node's standard error. The error says how it failed.
async fn run(program: &Path, folder: &Path, variables: [(&str, String); 4]) -> Result<(), String> {
    let mut command = Command::new(program);
    command.arg(folder).envs(variables).stdin(Stdio::null()).stdout(Stdio::null()).kill_on_drop(true);
    match timeout(RUN_TIMEOUT, command.status()).await {
        Ok(Ok(status)) if status.success() => Ok(()),
        Ok(Ok(status)) => Err(format!("has ended with {status}")),
        Ok(Err(error)) => Err(format!("cannot be started: {error}")),
        Err(_) => Err(format!("was killed after {} s", RUN_TIMEOUT.as_secs())),
    }
}
