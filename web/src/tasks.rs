//! Spawns boxed futures, so that the executor code is compiled only once.

use std::pin::Pin;

pub type Task = Pin<Box<dyn Future<Output = ()>>>;

/// Runs `task` in the background on the browser's event loop.
pub fn spawn(task: impl Future<Output = ()> + 'static) {
    let task: Task = Box::pin(task);
    leptos::task::spawn_local(task);
}
