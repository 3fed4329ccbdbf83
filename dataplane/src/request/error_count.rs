//! Counts the responses with errors for the connection whose task encodes them.
//!
//! Handlers encode into a `Gather`, whose fields are fixed by the released interface. The count
//! therefore travels in a task-local value.

use dataplane_net::connection::directory::Activity;
use std::cell::Cell;
use std::future::poll_fn;
use std::pin::Pin;

#[derive(Clone, Copy)]
struct Errors {
    responses: u64,
    last_code: i16,
}

thread_local! {
    /// Those of the current poll.
    static ENCODED: Cell<Option<Errors>> = const { Cell::new(None) };
}

/// Notes a response, with its last error code or 0.
#[inline]
pub(crate) fn note(code: i16) {
    if code != 0 {
        let earlier = ENCODED.get().map_or(0, |errors| errors.responses);
        ENCODED.set(Some(Errors {
            responses: earlier + 1,
            last_code: code,
        }));
    }
}

/// Runs `work`, and adds the errors that it encodes to `activity`.
pub(crate) fn counting<F: Future>(
    activity: Option<&Activity>,
    mut work: Pin<&mut F>,
) -> impl Future<Output = F::Output> {
    poll_fn(move |context| {
        ENCODED.set(None);
        let polled = work.as_mut().poll(context);
        if let Some(errors) = ENCODED.get()
            && let Some(activity) = activity
        {
            activity.count_errors(errors.responses, errors.last_code);
        }
        polled
    })
}
