//! Programs that were written against the crates of a release still compile.
//!
//! A compile error in an included file is a breaking change. See docs/internals/testing.md.

use clap::{Args, Command, FromArgMatches};
use dataplane::broker::assembly::Shape;
use dataplane::broker::config::Settings;

#[cfg(not(clippy))]
#[allow(warnings)]
mod releases {
    use std::mem::forget;
    use std::pin::Pin;
    use std::task::{Context, Poll};

    /// Stands for a value of any type. Nothing here is ever called.
    const fn any<T>() -> T {
        unreachable!()
    }

    /// Stands for a returned `impl Trait`.
    struct Stub<T>(fn() -> T);

    impl<T> Future for Stub<T> {
        type Output = T;

        fn poll(self: Pin<&mut Self>, _: &mut Context) -> Poll<T> {
            any()
        }
    }

    impl<T> Iterator for Stub<T> {
        type Item = T;

        fn next(&mut self) -> Option<T> {
            any()
        }
    }

    /// The generator cannot name this method's private bound.
    fn array_iter(array: &wire::Array<i32>) -> Option<i32> {
        array.iter().next()
    }

    mod d2308648 {
        use super::{Stub, any, forget};
        include!("../../tests/golden/releases/d2308648.api");
    }
}

#[test]
fn fields_that_moved_to_the_shard_settings_are_reachable_in_both_places() {
    let command = Settings::augment_args(Command::new("broker")).mut_args(|arg| arg.env(None));
    let arguments = "broker --id 1 --listen 127.0.0.1:1 --controllers 127.0.0.1:2 --data data";
    let matches = command.get_matches_from(arguments.split(' '));
    let mut settings = Settings::from_arg_matches(&matches).unwrap();
    settings.spare_segments = 3;
    settings.spare_segment_mib = 2;
    settings.connections_max_idle_ms = 5;
    settings.write_caching = Some(true);

    let mut config = settings.resolve().unwrap();
    config.spare_segments += 1;
    assert_eq!(config.shard.spare_segments, 4);
    assert_eq!(config.write_caching, Some(true));
    assert_eq!(config.spare_segment_bytes(), 2 << 20);
    assert_eq!(config.connections_idle_ms_max(), Some(5));

    let _compiles = |shape: &mut Shape| {
        shape.spare_segments = config.spare_segments;
        shape.write_caching = config.write_caching;
    };
}
