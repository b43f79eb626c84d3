//! Starting tasks without compiling tokio's task machinery for each of them.
//!
//! tokio's functions are generic over the future or closure, so every call site compiles some hundred functions of its own.
//! These functions box their argument first, which costs an allocation or two for each task.

use std::{
    any::Any,
    marker::PhantomData,
    pin::Pin,
    task::{Context, Poll},
};

use futures::future::BoxFuture;
use tokio::task::{JoinError, JoinHandle};

/// As [`tokio::spawn`].
pub fn spawn<T: Send + 'static>(task: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    spawn_boxed(Box::pin(task))
}

// Optimised crates share an instance of a generic function only if it is never inlined.
#[inline(never)]
fn spawn_boxed<T: Send + 'static>(task: BoxFuture<'static, T>) -> JoinHandle<T> {
    tokio::spawn(task)
}

/// As [`tokio::task::spawn_blocking`].
pub fn spawn_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> BlockingHandle<T> {
    BlockingHandle::new(work, start_blocking)
}

#[inline(never)]
fn start_blocking(work: BoxedWork) -> JoinHandle<BoxedResult> {
    tokio::task::spawn_blocking(work)
}

// Hardly two blocking calls return the same type, so their results are boxed too.
type BoxedResult = Box<dyn Any + Send>;
type BoxedWork = Box<dyn FnOnce() -> BoxedResult + Send>;

/// The result of work on a blocking thread. As with a [`JoinHandle`], dropping it does not stop the work.
#[derive(Debug)]
pub struct BlockingHandle<T> {
    task: JoinHandle<BoxedResult>,
    result: PhantomData<fn() -> T>,
}

impl<T: Send + 'static> BlockingHandle<T> {
    /// Boxes `work`, and lets `start` run it on a blocking thread.
    pub fn new(
        work: impl FnOnce() -> T + Send + 'static,
        start: impl FnOnce(BoxedWork) -> JoinHandle<BoxedResult>,
    ) -> Self {
        Self { task: start(Box::new(move || Box::new(work()))), result: PhantomData }
    }

    /// Whether the work has ended.
    pub fn is_finished(&self) -> bool {
        self.task.is_finished()
    }
}

impl<T: 'static> Future for BlockingHandle<T> {
    type Output = Result<T, JoinError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.task).poll(cx).map_ok(|result| *result.downcast().expect("`new` has boxed a `T`"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn blocking_work_returns_its_result_even_if_that_is_a_box_of_any() {
        assert_eq!(spawn_blocking(|| "text".to_owned()).await.expect("no panic"), "text");
        let boxed = spawn_blocking(|| -> BoxedResult { Box::new(7_u8) }).await.expect("no panic");
        assert_eq!(boxed.downcast_ref(), Some(&7_u8));
    }

    #[tokio::test]
    async fn a_panic_of_blocking_work_reaches_the_caller() {
        let error = spawn_blocking::<()>(|| panic!("on purpose")).await.expect_err("it has panicked");
        assert_eq!(error.into_panic().downcast_ref(), Some(&"on purpose"));
    }
}
