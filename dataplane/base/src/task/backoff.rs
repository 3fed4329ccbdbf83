//! Exponential backoff. It only computes pauses: the caller keeps the last one, and sleeps.

/// The first pause is the minimum, and each further one is twice as long, up to the maximum.
#[derive(Clone, Copy)]
pub struct Backoff {
    pub ms_min: u64,
    pub ms_max: u64,
}

impl Backoff {
    pub const fn new(ms_min: u64, ms_max: u64) -> Backoff {
        assert!(ms_min > 0, "a pause of 0 would never grow");
        assert!(ms_min <= ms_max);
        Backoff { ms_min, ms_max }
    }

    /// The pause that follows one of `previous_ms`, which is 0 before the first.
    pub fn next_ms(self, previous_ms: u64) -> u64 {
        self.limited(previous_ms.saturating_mul(2))
    }

    /// The pause that follows `pauses` earlier ones.
    pub fn nth_ms(self, pauses: u32) -> u64 {
        self.limited(self.ms_min.saturating_mul(2u64.saturating_pow(pauses)))
    }

    fn limited(self, ms: u64) -> u64 {
        ms.clamp(self.ms_min, self.ms_max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_double_up_to_the_maximum() {
        let backoff = Backoff::new(10, 50);
        let mut pause_ms = 0;
        for (pauses, expected_ms) in (0..).zip([10, 20, 40, 50, 50]) {
            pause_ms = backoff.next_ms(pause_ms);
            assert_eq!(pause_ms, expected_ms);
            assert_eq!(backoff.nth_ms(pauses), expected_ms);
        }
        assert_eq!(backoff.next_ms(u64::MAX), 50);
        assert_eq!(backoff.nth_ms(u32::MAX), 50);
    }
}
