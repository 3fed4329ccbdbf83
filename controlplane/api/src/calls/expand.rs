//! The macro that expands the table of calls.

/// For each row it declares a struct and a variant of `Request` with the same name and fields. `table.rs` describes the columns.
macro_rules! calls {
    ($(
        $(#[$doc:meta])*
        $kind:literal $call:ident
        $(($name:ident: $body:ty))?
        $({ $($field:ident: $field_type:ty),+ $(,)? })?
        $(was [$($old:literal below $below:literal: $was:ty),+])?
        -> $reply:ty $([$items:expr])?, $group:expr, $level:expr;
    )+) => {
        $(
            calls! { @struct [$(#[$doc])*] $call $(($body))? $({ $($field: $field_type),+ })? }

            impl From<$call> for Request {
                fn from($call $(($name))? $({ $($field),+ })?: $call) -> Request {
                    Request::$call $(($name))? $({ $($field),+ })?
                }
            }

            impl Call for $call {
                type Reply = $reply;
            }
        )+

        /// Any call, as it is sent.
        #[derive(Clone, Debug, PartialEq)]
        pub enum Request {
            $($(#[$doc])* $call $(($body))? $({ $($field: $field_type),+ })?,)+
        }

        crate::formats! {
            enum Request {
                $($kind $call $(($body))? $({ $($field: $field_type),+ })? $(was [$($old below $below: $was),+])?,)+
            }
            below 12 write crate::compat::downgrade_request;
            read crate::compat::upgrade_request;
        }

        #[allow(unused_variables, reason = "each column may use any field of its row")]
        impl Request {
            pub fn name(&self) -> &'static str {
                match self {
                    $(Request::$call { .. } => stringify!($call),)+
                }
            }

            /// The Raft group whose leader responds, unless the call says that any controller does.
            pub fn group(&self) -> u8 {
                match self {
                    $(Request::$call $(($name))? $({ $($field),+ })? => $group,)+
                }
            }

            /// The feature level from which every controller serves the call.
            pub fn level(&self) -> Level {
                match self {
                    $(Request::$call { .. } => $level,)+
                }
            }

            /// How many results the response must have, if it has one for each item of the request.
            pub fn items(&self) -> Option<usize> {
                match self {
                    $(Request::$call $(($name))? $({ $($field),+ })? => calls!(@count $($items)?),)+
                }
            }

            /// Runs the call's handler. This does not compile while a call lacks one.
            pub async fn dispatch<H>(self, handler: &H) -> Response
            where
                $(H: Handler<$call>,)+
            {
                let response = match self {
                    $(Request::$call $(($name))? $({ $($field),+ })? => {
                        let call = $call $(($name))? $({ $($field),+ })?;
                        Handler::<$call>::handle(handler, call).await.map(Reply::into_response)
                    })+
                };
                response.unwrap_or_else(Response::Error)
            }
        }
    };
    (@struct [$($doc:tt)*] $call:ident { $($field:ident: $field_type:ty),+ }) => {
        $($doc)*
        #[derive(Clone, Debug, PartialEq)]
        pub struct $call { $(pub $field: $field_type),+ }
    };
    (@struct [$($doc:tt)*] $call:ident $(($body:ty))?) => {
        $($doc)*
        #[derive(Clone, Debug, PartialEq)]
        pub struct $call $((pub $body))?;
    };
    (@count) => { None };
    (@count $items:expr) => { Some($items.len()) };
}

pub(super) use calls;
