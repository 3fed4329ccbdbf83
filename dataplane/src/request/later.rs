//! An answer in two stages: the handler begins a request, and its connection goes on to the next one while the rest is waited for.

use crate::io::Gather;
use crate::request::errors::RequestError;
use std::mem;
use std::pin::Pin;

type Rest = Pin<Box<dyn Future<Output = Result<Gather, RequestError>>>>;

/// How a handler leaves a request.
pub enum Handled {
    Answered,
    Later(Later),
}

/// The second stage. It is begun when all earlier requests of the connection are answered, so what should not wait for that belongs in
/// the first one.
pub struct Later {
    rest: Option<Rest>,
    answer: Gather,
    /// Counts against the limit on a connection's pending responses.
    pub(crate) bytes: usize,
}

impl From<()> for Handled {
    fn from((): ()) -> Self {
        Handled::Answered
    }
}

impl Later {
    pub fn new(rest: impl Future<Output = Result<Gather, RequestError>> + 'static) -> Later {
        Later {
            rest: Some(Box::pin(rest)),
            answer: Gather::default(),
            bytes: 0,
        }
    }

    pub fn is_ready(&self) -> bool {
        self.rest.is_none()
    }

    /// Waits until [`Later::is_ready`].
    pub async fn settle(&mut self) -> Result<(), RequestError> {
        if let Some(rest) = &mut self.rest {
            self.answer = rest.await?;
            self.rest = None;
        }
        Ok(())
    }

    /// The answer, once ready.
    pub fn take(&mut self) -> Gather {
        mem::take(&mut self.answer)
    }
}
