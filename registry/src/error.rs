//! The error codes of Confluent's REST API.

use crate::schema::worker::Interruption;
use axum::http::StatusCode;
use std::fmt::Display;

pub(crate) type Outcome<T> = Result<T, ApiError>;

/// Keeps a response small that quotes a schema.
const MESSAGE_CHARACTERS_MAX: usize = 2_000;

#[derive(Clone, Debug)]
pub(crate) struct ApiError {
    pub(crate) code: Code,
    pub(crate) message: String,
}

/// The first three digits are the HTTP status.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Code {
    BadRequest = 400,
    Unauthenticated = 401,
    NotFound = 404,
    MethodNotAllowed = 405,
    RequestTimeout = 408,
    RequestTooLarge = 413,
    UnsupportedMediaType = 415,
    Internal = 500,
    Busy = 503,
    Denied = 40301,
    SubjectNotFound = 40401,
    VersionNotFound = 40402,
    SchemaNotFound = 40403,
    SubjectSoftDeleted = 40404,
    SubjectNotSoftDeleted = 40405,
    VersionSoftDeleted = 40406,
    VersionNotSoftDeleted = 40407,
    ConfigNotSet = 40408,
    ModeNotSet = 40409,
    Incompatible = 40901,
    InvalidSchema = 42201,
    InvalidVersion = 42202,
    InvalidCompatibility = 42203,
    InvalidMode = 42204,
    NotPermitted = 42205,
    ReferenceExists = 42206,
    InvalidSubject = 42208,
    SchemaTooLarge = 42209,
    InvalidRules = 42210,
    Store = 50001,
    Timeout = 50002,
}

impl Code {
    pub(crate) fn error(self, message: impl Display) -> ApiError {
        let message = format!("{message:#}");
        ApiError {
            code: self,
            message: message.chars().take(MESSAGE_CHARACTERS_MAX).collect(),
        }
    }

    pub(crate) fn status(self) -> StatusCode {
        let code = self as u16;
        let status = if code < 1_000 { code } else { code / 100 };
        StatusCode::from_u16(status).expect("every code should begin with a status")
    }
}

impl From<Interruption> for ApiError {
    fn from(interruption: Interruption) -> ApiError {
        match interruption {
            // What was learned about stored schemas is kept, so another attempt gets further.
            Interruption::OutOfTime => Code::Busy.error("The time has run out. Try again."),
            Interruption::Failed(error) => {
                tracing::warn!(error = format!("{error:#}"), "cannot examine a schema");
                Code::Busy.error(format!("Cannot examine the schema: {error:#}"))
            }
        }
    }
}

/// Returns the error unless the condition holds.
macro_rules! require {
    ($condition:expr, $code:ident, $($message:tt)+) => {
        if !$condition {
            return Err($crate::error::Code::$code.error(format_args!($($message)+)));
        }
    };
}

pub(crate) use require;
