//! Runs closures on the blocking threads.
//!
//! Tokio compiles its task machinery again for each closure and result type, which makes up a seventh of the server's
//! code. Erasing both types leaves one copy.

use std::any::Any;
use std::marker::PhantomData;
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::task::{JoinError, JoinHandle};

/// A value whose type only its creator knows.
#[derive(Debug)]
pub struct Erased(Box<dyn Any + Send>);

/// The result of a blocking task. Dropping it does not stop the task.
#[derive(Debug)]
pub struct Blocking<T>(JoinHandle<Erased>, PhantomData<fn() -> T>);

impl Erased {
    pub fn new<T: Send + 'static>(value: T) -> Self {
        Self(Box::new(value))
    }

    /// # Panics
    /// Panics unless `T` is the type that was erased.
    #[expect(clippy::expect_used, reason = "each caller erases and restores a value in one generic function")]
    pub fn restore<T: 'static>(self) -> T {
        *self.0.downcast().expect("a value keeps its type")
    }
}

/// Starts `work` at once, like [`tokio::task::spawn_blocking`].
pub fn spawn_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Blocking<T> {
    Blocking(spawn_erased(Box::new(move || Erased::new(work()))), PhantomData)
}

fn spawn_erased(work: Box<dyn FnOnce() -> Erased + Send>) -> JoinHandle<Erased> {
    tokio::task::spawn_blocking(work)
}

impl<T: 'static> Future for Blocking<T> {
    type Output = Result<T, JoinError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.0).poll(context).map_ok(Erased::restore)
    }
}
