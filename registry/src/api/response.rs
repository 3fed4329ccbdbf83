//! Writes responses, and bounds the memory of those that clients are slow to read.

use super::{CHALLENGE, CONTENT_TYPE};
use crate::error::{ApiError, Code, Outcome};
use axum::body::{Body, Bytes};
use axum::http::{HeaderValue, header};
use axum::response::{IntoResponse, Response};
use serde_json::{Value, json};
use std::convert::Infallible;
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Each connection may have so much unsent, so large responses cannot hold up small ones.
const SMALL_BYTES_MAX: usize = 32 << 10;
/// For all larger ones together.
const LARGE_BYTES_MAX: usize = 64 << 20;
const LISTINGS_MAX: usize = 8;

pub(super) enum Reply {
    Json(Value),
    /// The text of a schema.
    Text(String),
    /// An array, whose items are made as the client reads them.
    Listing(Listing, Box<dyn Iterator<Item = Value> + Send>),
}

/// The right to hold the keys of one listing, and the snapshot that they belong to.
pub(super) struct Listing {
    _permit: OwnedSemaphorePermit,
}

pub(super) struct Responses {
    large_bytes: Arc<Semaphore>,
    listings: Arc<Semaphore>,
}

struct Counted {
    text: String,
    _permit: OwnedSemaphorePermit,
}

impl AsRef<[u8]> for Counted {
    fn as_ref(&self) -> &[u8] {
        self.text.as_bytes()
    }
}

fn busy() -> ApiError {
    Code::Busy.error("Too many large responses are being sent.")
}

impl Responses {
    pub(super) fn new() -> Responses {
        Responses {
            large_bytes: Arc::new(Semaphore::new(LARGE_BYTES_MAX)),
            listings: Arc::new(Semaphore::new(LISTINGS_MAX)),
        }
    }

    pub(super) fn begin_listing(&self) -> Outcome<Listing> {
        let permit = self.listings.clone().try_acquire_owned();
        Ok(Listing {
            _permit: permit.map_err(|_| busy())?,
        })
    }

    pub(super) fn write(&self, reply: Reply) -> Outcome<Response> {
        let text = match reply {
            Reply::Json(value) => value.to_string(),
            Reply::Text(text) => text,
            Reply::Listing(listing, items) => return Ok(respond(stream(listing, items))),
        };
        if text.len() <= SMALL_BYTES_MAX {
            return Ok(respond(text.into()));
        }
        let count = text.len().min(LARGE_BYTES_MAX) as u32;
        let permit = self.large_bytes.clone().try_acquire_many_owned(count);
        let counted = Counted {
            text,
            _permit: permit.map_err(|_| busy())?,
        };
        Ok(respond(Bytes::from_owner(counted).into()))
    }
}

fn stream(listing: Listing, items: impl Iterator<Item = Value> + Send + 'static) -> Body {
    let item = |(index, it): (usize, Value)| format!("{}{it}", if index == 0 { "" } else { "," });
    let texts = ["[".to_owned()].into_iter();
    let mut texts = (texts.chain(items.enumerate().map(item))).chain(["]".to_owned()]);
    let chunks = std::iter::from_fn(move || {
        let _held = &listing;
        let mut chunk = texts.next()?;
        while chunk.len() < SMALL_BYTES_MAX
            && let Some(text) = texts.next()
        {
            chunk += &text;
        }
        Some(Ok::<_, Infallible>(chunk))
    });
    Body::from_stream(futures::stream::iter(chunks))
}

fn respond(body: Body) -> Response {
    let headers = [
        (header::CONTENT_TYPE, CONTENT_TYPE),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    ];
    (headers, body).into_response()
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        let body = json!({"error_code": self.code as u16, "message": self.message});
        let mut response = respond(body.to_string().into());
        *response.status_mut() = self.code.status();
        if self.code == Code::Unauthenticated {
            let challenge = HeaderValue::from_static(CHALLENGE);
            response
                .headers_mut()
                .insert(header::WWW_AUTHENTICATE, challenge);
        }
        response
    }
}
