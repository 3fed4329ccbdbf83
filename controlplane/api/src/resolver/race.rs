//! Races connection attempts to the addresses of one host, as RFC 8305 (Happy Eyeballs) does.

use std::future::poll_fn;
use std::net::SocketAddr;
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

/// The delay between plain TCP attempts: the least that the RFC allows, because callers have short
/// deadlines. An attempt that loses is closed before it has sent any data.
pub const CONNECT_DELAY: Duration = Duration::from_millis(10);

/// The first attempt that succeeds, or the errors of all. The next attempt starts when `delay` ends
/// or an attempt fails. It runs on any executor.
pub async fn race<T, E, A: Future<Output = Result<T, E>>, D: Future<Output = ()>>(
    addresses: &[SocketAddr],
    attempt: impl Fn(SocketAddr) -> A,
    delay: impl Fn() -> D,
) -> Result<T, Vec<E>> {
    let mut untried = addresses.iter();
    let mut running = Vec::new();
    let mut errors = Vec::new();
    while errors.len() < addresses.len() {
        running.extend(untried.next().map(|address| Box::pin(attempt(*address))));
        let mut delay = pin!((untried.len() > 0).then(&delay));
        let ended = poll_fn(|context| {
            for index in 0..running.len() {
                if let Poll::Ready(outcome) = running[index].as_mut().poll(context) {
                    drop(running.remove(index));
                    return Poll::Ready(Some(outcome));
                }
            }
            let delay = delay.as_mut().as_pin_mut();
            delay.map_or(Poll::Pending, |it| it.poll(context).map(|()| None))
        });
        match ended.await {
            Some(Ok(connected)) => return Ok(connected),
            Some(Err(error)) => errors.push(error),
            None => {}
        }
    }
    Err(errors)
}
