//! Writes responses, and bounds the memory of those that clients are slow to read.

use super::{CHALLENGE, CONTENT_TYPE};
use crate::error::{ApiError, Code, Outcome};
use axum::body::{Body, Bytes};
use axum::http::{HeaderValue, header};
use axum::response::{IntoResponse, Response};
use process_support::scrapers::{Budget, HttpClient, Share};
use serde_json::{Value, json};
use std::convert::Infallible;
use std::time::Duration;

/// Each connection may have so much unsent, so large responses cannot hold up small ones.
const SMALL_BYTES_MAX: usize = 32 << 10;
/// For all larger ones together.
const LARGE_BYTES_MAX: usize = 64 << 20;
const LISTINGS_MAX: usize = 8;
const LISTING_WAIT_MAX: Duration = Duration::from_secs(20);

pub(super) enum Reply {
    Json(Value),
    /// The text of a schema.
    Text(String),
    /// An array, whose items are made as the client reads them.
    Listing(Share, Box<dyn Iterator<Item = Value> + Send>),
}

pub(super) struct Responses {
    large_bytes: Budget,
    listings: Budget,
}

struct Counted {
    text: String,
    _share: Share,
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
            large_bytes: Budget::new(LARGE_BYTES_MAX),
            listings: Budget::new(LISTINGS_MAX),
        }
    }

    /// The right to hold the keys of one listing.
    pub(super) async fn begin_listing(&self, client: &HttpClient) -> Outcome<Share> {
        let share = self.listings.take(1, client, LISTING_WAIT_MAX).await;
        share.ok_or_else(busy)
    }

    pub(super) async fn write(&self, client: &HttpClient, reply: Reply) -> Outcome<Response> {
        let text = match reply {
            Reply::Json(value) => value.to_string(),
            Reply::Text(text) => text,
            Reply::Listing(listing, items) => return Ok(respond(stream(listing, items))),
        };
        if text.len() <= SMALL_BYTES_MAX {
            return Ok(respond(text.into()));
        }
        let count = text.len().min(LARGE_BYTES_MAX) as u32;
        // The text takes its memory already, so it cannot wait.
        let share = self.large_bytes.take(count, client, Duration::ZERO).await;
        let counted = Counted {
            text,
            _share: share.ok_or_else(busy)?,
        };
        Ok(respond(Bytes::from_owner(counted).into()))
    }
}

fn stream(listing: Share, items: impl Iterator<Item = Value> + Send + 'static) -> Body {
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
