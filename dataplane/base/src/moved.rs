//! Deprecated forwarders, which keep released methods working after they move to a part.

/// Defines methods that call those of the same name on a part.
#[macro_export]
macro_rules! moved_to {
    ($($part:ident).+:) => {};
    ($($part:ident).+: fn $name:ident($($arg:ident: $type:ty),*) $(-> $output:ty)?; $($rest:tt)*) => {
        #[deprecated(note = "use the method of the part")]
        #[doc = concat!("Moved to `self", $(".", stringify!($part), "()",)+ "`.")]
        pub fn $name(&self, $($arg: $type),*) $(-> $output)? {
            self$(.$part())+.$name($($arg),*)
        }
        $crate::moved_to! { $($part).+: $($rest)* }
    };
    ($($part:ident).+: async fn $name:ident($($arg:ident: $type:ty),*) $(-> $output:ty)?; $($rest:tt)*) => {
        #[deprecated(note = "use the method of the part")]
        #[doc = concat!("Moved to `self", $(".", stringify!($part), "()",)+ "`.")]
        pub async fn $name(&self, $($arg: $type),*) $(-> $output)? {
            self$(.$part())+.$name($($arg),*).await
        }
        $crate::moved_to! { $($part).+: $($rest)* }
    };
}
