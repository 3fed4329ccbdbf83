//! File operations while the kernel can start no io_uring worker thread. The limit is the process's, so this test has a binary of its own.

use std::cell::Cell;
use std::rc::Rc;

use ring::{Ring, RingConfig};

const NOBODY: libc::uid_t = 65_534;

/// Sets the soft limit of threads; `None` raises it to the hard limit.
fn limit_threads(threads: Option<libc::rlim_t>) {
    let mut limit = libc::rlimit {
        rlim_cur: 0,
        rlim_max: 0,
    };
    // SAFETY: the kernel writes one limit, which outlives the call.
    let result = unsafe { libc::getrlimit(libc::RLIMIT_NPROC, &mut limit) };
    assert_eq!(result, 0);
    limit.rlim_cur = threads.unwrap_or(limit.rlim_max);
    // SAFETY: the kernel reads one limit, which outlives the call.
    assert_eq!(unsafe { libc::setrlimit(libc::RLIMIT_NPROC, &limit) }, 0);
}

#[test]
fn file_operations_wait_until_a_worker_thread_can_be_started() {
    let ring = Ring::new(RingConfig::default()).unwrap();
    // The limit does not bind root.
    if ring::host::user() == 0 {
        // SAFETY: a plain system call without pointers.
        assert_eq!(unsafe { libc::setuid(NOBODY) }, 0);
    }
    let path = std::path::PathBuf::from(format!("/tmp/millrace-no-worker-{}", std::process::id()));
    std::fs::write(&path, "old").unwrap();
    let file = ring.block_on(ring.open_cached(&path)).unwrap();
    let retries = Rc::new(Cell::new(0));
    let counted = retries.clone();
    ring.on_no_worker(move || {
        if counted.replace(counted.get() + 1) == 3 {
            limit_threads(None);
        }
    });
    limit_threads(Some(1));
    let (other, other_path, replaced) = (ring.clone(), path.clone(), Rc::new(Cell::new(None)));
    let outcome = replaced.clone();
    ring.spawn(
        async move { outcome.set(Some(other.replace_file(&other_path, b"new".to_vec()).await)) },
    );
    ring.block_on(async {
        ring.sync(&file).await.unwrap();
        loop {
            match replaced.take() {
                Some(result) => break result.unwrap(),
                None => ring.sleep_until(ring.now() + 1_000_000).await,
            }
        }
    });
    // The file pool goes on with the thread that it has.
    let reports_min = if ring.backend() == ring::Backend::Uring {
        4
    } else {
        1
    };
    assert!(retries.get() >= reports_min, "the limit had an effect");
    assert_eq!(std::fs::read(&path).unwrap(), b"new");
    std::fs::remove_file(&path).unwrap();
}
