//! Work that goes on to its end although whoever waits for it may go away, as the connection does over which it was asked for.

use std::cell::RefCell;
use std::future::Future;
use std::rc::Rc;

use super::event::Event;
use crate::io::Io;

/// Does the work in a task of its own.
pub async fn lasting<I: Io, T: 'static>(io: &I, work: impl Future<Output = T> + 'static) -> T {
    Started::new(io, work).finish().await
}

/// Work that runs in a task of its own while the caller does something else.
pub struct Started<T>(Rc<(RefCell<Option<T>>, Event)>);

impl<T: 'static> Started<T> {
    pub fn new<I: Io>(io: &I, work: impl Future<Output = T> + 'static) -> Started<T> {
        let outcome: Rc<(RefCell<Option<T>>, Event)> = Rc::default();
        let told = Rc::clone(&outcome);
        io.spawn(async move {
            let result = work.await;
            told.0.replace(Some(result));
            told.1.notify();
        });
        Started(outcome)
    }

    pub async fn finish(self) -> T {
        let (result, ended) = &*self.0;
        loop {
            let seen = ended.generation();
            if let Some(result) = result.take() {
                return result;
            }
            ended.changed_since(seen).await;
        }
    }
}
