//! An ordered map by producer id that finds the active producers without a search, so their entries can be prefetched.

use std::collections::BTreeMap;

use crate::io::prefetch;

/// Producers that start together have consecutive ids, so this many of them get a hint each.
const HINTS: usize = 16;

#[derive(Clone, Debug)]
pub(super) struct IdMap<T> {
    /// In no particular order.
    entries: Vec<(i64, T)>,
    positions: BTreeMap<i64, u32>,
    /// The position of the last changed entry, by the low bits of its id. A hint may be wrong.
    hints: [u16; HINTS],
}

impl<T> Default for IdMap<T> {
    fn default() -> Self {
        IdMap {
            entries: Vec::new(),
            positions: BTreeMap::new(),
            hints: [0; HINTS],
        }
    }
}

impl<T> IdMap<T> {
    #[inline]
    fn hint(&self, id: i64) -> usize {
        usize::from(self.hints[id as usize % HINTS])
    }

    #[inline]
    fn position(&self, id: i64) -> Option<usize> {
        match self.entries.get(self.hint(id)) {
            Some((hinted, _)) if *hinted == id => Some(self.hint(id)),
            _ => self.positions.get(&id).map(|position| *position as usize),
        }
    }

    #[inline]
    pub(super) fn prefetch(&self, id: i64) {
        (self.entries.get(self.hint(id))).inspect(|it| prefetch::value(*it));
    }

    #[inline]
    pub(super) fn get(&self, id: &i64) -> Option<&T> {
        Some(&self.entries[self.position(*id)?].1)
    }

    #[inline]
    pub(super) fn contains_key(&self, id: &i64) -> bool {
        self.position(*id).is_some()
    }

    #[inline]
    pub(super) fn get_or_insert_with(&mut self, id: i64, new: impl FnOnce() -> T) -> &mut T {
        let position = self.position(id).unwrap_or_else(|| self.push(id, new()));
        self.hints[id as usize % HINTS] = position as u16;
        &mut self.entries[position].1
    }

    pub(super) fn insert(&mut self, id: i64, value: T) {
        self.remove(&id);
        self.push(id, value);
    }

    fn push(&mut self, id: i64, value: T) -> usize {
        let position = self.len();
        if position == self.entries.capacity() {
            self.entries.reserve_exact(self.spare_entries());
        }
        self.entries.push((id, value));
        self.positions.insert(id, position as u32);
        position
    }

    /// Doubling the capacity would exceed the memory that is budgeted for a producer.
    fn spare_entries(&self) -> usize {
        self.len() / 4 + 4
    }

    pub(super) fn remove(&mut self, id: &i64) {
        let Some(position) = self.positions.remove(id) else {
            return;
        };
        self.entries.swap_remove(position as usize);
        if let Some((moved, _)) = self.entries.get(position as usize) {
            self.positions.insert(*moved, position);
        }
        if self.entries.capacity() > self.len() + 2 * self.spare_entries() {
            self.entries.shrink_to(self.len() + self.spare_entries());
        }
    }

    /// Visits the entries in no particular order.
    pub(super) fn retain(&mut self, mut keep: impl FnMut(&i64, &mut T) -> bool) {
        for position in (0..self.len()).rev() {
            let (id, ref mut value) = self.entries[position];
            if !keep(&id, value) {
                self.remove(&id);
            }
        }
    }

    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = &i64> {
        self.positions.keys()
    }

    /// In the order of the ids.
    pub(super) fn iter(&self) -> impl Iterator<Item = (i64, &T)> {
        (self.positions.iter()).map(|(id, position)| (*id, &self.entries[*position as usize].1))
    }
}

impl<T> FromIterator<(i64, T)> for IdMap<T> {
    fn from_iter<I: IntoIterator<Item = (i64, T)>>(entries: I) -> Self {
        let mut map = IdMap::default();
        for (id, value) in entries {
            map.insert(id, value);
        }
        map
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_agrees_with_a_tree_while_hints_collide_and_go_stale() {
        let (mut map, mut tree) = (IdMap::default(), BTreeMap::new());
        for step in 0..5_000_u32 {
            let random = crc32c::crc32c(&step.to_le_bytes());
            let id = i64::from(random % 67) - 1;
            match random / 67 % 41 {
                0 => {
                    map.retain(|_, value| *value % 3 == 0);
                    tree.retain(|_, value| *value % 3 == 0);
                }
                1..10 => {
                    map.remove(&id);
                    tree.remove(&id);
                }
                10..15 => {
                    map.insert(id, step);
                    tree.insert(id, step);
                }
                _ => {
                    *map.get_or_insert_with(id, || step) += 1;
                    *tree.entry(id).or_insert(step) += 1;
                    assert_eq!(map.entries[map.hint(id)].0, id);
                }
            }
            assert!(map.iter().eq(tree.iter().map(|(id, value)| (*id, value))));
            assert!((-1..66).all(|id| map.get(&id) == tree.get(&id)));
            assert!(map.entries.capacity() <= tree.len() * 3 / 2 + 8);
        }
    }
}
