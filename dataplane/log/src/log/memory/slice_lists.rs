//! Empty lists of slices that reads reuse.
//!
//! A fetch holds one list for each partition until its response is encoded. That is more than the allocator's thread cache keeps.

use std::cell::RefCell;

use crate::io::Slice;

const LISTS_MAX: usize = 1024;
const CAPACITY_MAX: usize = 8;

#[derive(Default)]
pub struct SliceLists(RefCell<Vec<Vec<Slice>>>);

impl SliceLists {
    #[inline]
    pub(crate) fn take(&self) -> Vec<Slice> {
        self.0.borrow_mut().pop().unwrap_or_default()
    }

    #[inline]
    pub fn recycle(&self, mut list: Vec<Slice>) {
        list.clear();
        let mut lists = self.0.borrow_mut();
        if (1..=CAPACITY_MAX).contains(&list.capacity()) && lists.len() < LISTS_MAX {
            lists.push(list);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_bounded_number_of_short_lists_is_kept_and_none_holds_a_slice() {
        let lists = SliceLists::default();
        lists.recycle(Vec::with_capacity(CAPACITY_MAX + 1));
        assert_eq!(lists.take().capacity(), 0);
        (0..2 * LISTS_MAX).for_each(|_| lists.recycle(vec![Slice::default()]));
        let kept = std::iter::repeat_with(|| lists.take()).take_while(|it| it.capacity() > 0);
        assert_eq!(kept.filter(Vec::is_empty).count(), LISTS_MAX);
    }
}
