//! The retry loop of every publisher that survives restarts of its node. [`Resume`] chooses each step.

use std::time::Instant;

use banyan_proto::relay::history::{Fault, Resume, Step};

/// A publisher whose request to its node can be repeated by [`publish`].
pub trait Retry: Send {
    /// The result of a request.
    type Output;
    /// Why a request has failed.
    type Error: Send + Sync;

    /// Makes a request that begins or continues the publication, and tells `resume` when the node has accepted it.
    fn attempt(&mut self, resume: &mut Resume) -> impl Future<Output = Result<Self::Output, Self::Error>> + Send;

    /// The fault that `error` stands for; `None` if the publisher is ending, and makes no further request.
    fn fault(&self, error: &Self::Error) -> Option<Fault>;

    /// Forgets the publication, so that the next request begins a new one.
    fn begin_again(&mut self, error: &Self::Error) -> impl Future<Output = Result<(), Self::Error>> + Send;

    /// Waits until the next request is due.
    fn wait(&mut self, step: Step, error: &Self::Error) -> impl Future<Output = Result<(), Self::Error>> + Send;
}

/// Repeats the request of `publisher` until it succeeds.
///
/// # Errors
/// The error of the last request if `resume` gives up, or one of [`Retry::begin_again`] or [`Retry::wait`].
pub async fn publish<P: Retry>(publisher: &mut P, resume: &mut Resume) -> Result<P::Output, P::Error> {
    loop {
        let error = match publisher.attempt(resume).await {
            Ok(output) => return Ok(output),
            Err(error) => error,
        };
        let Some(fault) = publisher.fault(&error) else { return Err(error) };
        let step = resume.on_fault(Instant::now(), fault);
        match step {
            Step::GiveUp => return Err(error),
            Step::BeginAgain => publisher.begin_again(&error).await?,
            Step::WaitForNode | Step::WaitForTrack | Step::StandBy => {}
        }
        publisher.wait(step, &error).await?;
    }
}
