//! A sorted multiset that finds a value by its rank: a B+ tree whose inner nodes know the number of rows below each
//! child.
//!
//! Every operation takes logarithmic time. Empty nodes are removed, but sparse ones are not merged: they only give back
//! their spare capacity. A small multiset is a single vector.
//!
//! A value's count is the number of rows that have it, and ranks count rows: in `{a: 2, b: 1}`, ranks 0 and 1 are `a`,
//! and rank 2 is `b`. A count is negative while a retraction has arrived before its row, and is then read as 0.

use crate::keys::prefetch;
use std::cmp::Ordering;
use std::slice::Iter;

/// A node is split when it has this many entries or children.
const NODE_MAX: usize = 64;

/// Values in the order that the caller defines, each with a count. A count may be negative; such a value has no rows.
#[derive(Clone)]
pub struct CountedTree<T> {
    root: Node<T>,
}

#[derive(Clone)]
enum Node<T> {
    Leaf(Vec<(T, i64)>),
    Inner(Vec<Child<T>>),
}

#[derive(Clone)]
struct Child<T> {
    /// No value in this child is smaller, and all values in earlier children are. Unused for the first child.
    lower_bound: T,
    /// The sum of the positive counts in this subtree.
    rows: i64,
    node: Node<T>,
}

impl<T> Default for CountedTree<T> {
    fn default() -> CountedTree<T> {
        CountedTree { root: Node::Leaf(Vec::new()) }
    }
}

impl<T: Clone> CountedTree<T> {
    /// The sum of the positive counts.
    pub fn count_rows(&self) -> i64 {
        self.root.count_rows()
    }

    /// Adds `count_change` to the value's count, and returns its previous count. A value whose count becomes 0 is
    /// removed.
    pub fn add(&mut self, value: T, count_change: i64, compare: impl Fn(&T, &T) -> Ordering + Copy) -> i64 {
        let previous_count = self.root.add(value, count_change, compare);

        // The tree grows by a level when its root is split, and shrinks when the root has at most one child.
        if let Some(right) = self.root.split_if_full() {
            let node = std::mem::replace(&mut self.root, Node::Leaf(Vec::new()));
            let left = Child { lower_bound: right.lower_bound.clone(), rows: node.count_rows(), node };
            self.root = Node::Inner(vec![left, right]);
        }
        while let Node::Inner(children) = &mut self.root
            && children.len() < 2
        {
            self.root = children.pop().map_or(Node::Leaf(Vec::new()), |child| child.node);
        }

        previous_count
    }

    /// The value of the row with this rank, counted from 0, and the number of rows up to and including that value.
    pub fn find_value_at_rank(&self, rank: i64) -> Option<(&T, i64)> {
        let mut node = &self.root;
        let mut rows_seen = 0;

        loop {
            match node {
                Node::Leaf(entries) => {
                    for (value, count) in entries {
                        rows_seen += (*count).max(0);
                        if rows_seen > rank {
                            return Some((value, rows_seen));
                        }
                    }
                    return None;
                }
                Node::Inner(children) => {
                    let child = children.iter().find(|child| {
                        rows_seen += child.rows.max(0);
                        rows_seen > rank
                    })?;
                    // The search continues inside this child, so its own rows have not been passed yet.
                    rows_seen -= child.rows;
                    node = &child.node;
                }
            }
        }
    }

    /// The greatest value that has rows.
    pub fn max_value(&self) -> Option<&T> {
        let mut node = &self.root;
        loop {
            match node {
                Node::Leaf(entries) => return entries.iter().rfind(|(_, count)| *count > 0).map(|(value, _)| value),
                Node::Inner(children) => node = &children.iter().rfind(|child| child.rows > 0)?.node,
            }
        }
    }

    /// The values in order, each with its count.
    pub fn iter(&self) -> CountedValues<'_, T> {
        let mut values = CountedValues { entries: [].iter(), path: Vec::new() };
        values.descend_into(&self.root);
        values
    }
}

impl<T: Clone> Node<T> {
    fn len(&self) -> usize {
        match self {
            Node::Leaf(entries) => entries.len(),
            Node::Inner(children) => children.len(),
        }
    }

    fn count_rows(&self) -> i64 {
        match self {
            Node::Leaf(entries) => entries.iter().map(|(_, count)| (*count).max(0)).sum(),
            Node::Inner(children) => children.iter().map(|child| child.rows).sum(),
        }
    }

    /// Adds `count_change` to the value's count, and returns its previous count.
    fn add(&mut self, value: T, count_change: i64, compare: impl Fn(&T, &T) -> Ordering + Copy) -> i64 {
        let children = match self {
            Node::Leaf(entries) => return Self::add_to_leaf(entries, value, count_change, compare),
            Node::Inner(children) => children,
        };

        let index = children[1..].partition_point(|child| compare(&child.lower_bound, &value).is_le());
        let child = &mut children[index];
        let previous_count = child.node.add(value, count_change, compare);
        child.rows += (previous_count + count_change).max(0) - previous_count.max(0);

        if let Some(right) = child.node.split_if_full() {
            child.rows -= right.rows;
            children.insert(index + 1, right);
        } else if child.node.len() == 0 {
            children.remove(index);
        }
        previous_count
    }

    #[inline]
    fn add_to_leaf(
        entries: &mut Vec<(T, i64)>,
        value: T,
        count_change: i64,
        compare: impl Fn(&T, &T) -> Ordering,
    ) -> i64 {
        // A binary search would wait for these cache lines one after the other.
        let entries_per_cache_line = (64 / size_of::<(T, i64)>()).max(1);
        entries.iter().step_by(entries_per_cache_line).for_each(|entry| prefetch(entry));

        match entries.binary_search_by(|(stored, _)| compare(stored, &value)) {
            Err(index) => {
                // Many multisets never get a second value.
                if entries.is_empty() {
                    entries.reserve_exact(1);
                }
                entries.insert(index, (value, count_change));
                0
            }
            Ok(index) => {
                let (_, count) = &mut entries[index];
                let previous_count = *count;
                *count += count_change;

                if *count == 0 {
                    entries.remove(index);
                    if entries.capacity() > 4 * entries.len() + 4 {
                        entries.shrink_to(2 * entries.len());
                    }
                }
                previous_count
            }
        }
    }

    /// Splits off the upper half of a full node.
    fn split_if_full(&mut self) -> Option<Child<T>> {
        if self.len() < NODE_MAX {
            return None;
        }

        let (lower_bound, node) = match self {
            Node::Leaf(entries) => (entries[NODE_MAX / 2].0.clone(), Node::Leaf(entries.split_off(NODE_MAX / 2))),
            Node::Inner(children) => {
                (children[NODE_MAX / 2].lower_bound.clone(), Node::Inner(children.split_off(NODE_MAX / 2)))
            }
        };
        Some(Child { lower_bound, rows: node.count_rows(), node })
    }
}

/// An iterator over the values of a [`CountedTree`] and their counts.
pub struct CountedValues<'a, T> {
    entries: Iter<'a, (T, i64)>,
    /// For each inner node above the current leaf, the children that are still to visit.
    path: Vec<Iter<'a, Child<T>>>,
}

impl<'a, T> CountedValues<'a, T> {
    fn descend_into(&mut self, node: &'a Node<T>) {
        match node {
            Node::Leaf(entries) => self.entries = entries.iter(),
            Node::Inner(children) => self.path.push(children.iter()),
        }
    }
}

impl<'a, T> Iterator for CountedValues<'a, T> {
    type Item = (&'a T, i64);

    #[inline(never)]
    fn next(&mut self) -> Option<(&'a T, i64)> {
        loop {
            if let Some((value, count)) = self.entries.next() {
                return Some((value, *count));
            }
            match self.path.last_mut()?.next() {
                Some(child) => self.descend_into(&child.node),
                None => self.path.truncate(self.path.len() - 1),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::rngs::SmallRng;
    use rand::{RngExt, SeedableRng};
    use std::cell::Cell;
    use std::collections::BTreeMap;

    #[test]
    fn tree_equals_a_map_while_it_grows_and_shrinks() {
        for (seed, range) in [(0, 10), (1, 300), (2, 30_000)] {
            let mut rng = SmallRng::seed_from_u64(seed);
            let (mut tree, mut map) = (CountedTree::default(), BTreeMap::new());
            let mut changes: Vec<(i32, i64)> =
                (0..20_000).map(|_| (rng.random_range(0..range), [-1, 1, 1, 3][rng.random_range(0..4)])).collect();
            let mut undone: Vec<(i32, i64)> = changes.iter().map(|(value, times)| (*value, -times)).collect();
            undone[..10_000].sort_unstable();
            changes.extend(undone);
            for (step, (value, times)) in changes.into_iter().enumerate() {
                let before = map.remove(&value).unwrap_or(0);
                map.extend((before + times != 0).then_some((value, before + times)));
                assert_eq!(tree.add(value, times, Ord::cmp), before);
                if step % 499 != 0 {
                    continue;
                }
                assert!(tree.iter().eq(map.iter().map(|(value, count)| (value, *count))));
                let rows: Vec<&i32> = map
                    .iter()
                    .flat_map(|(value, count)| std::iter::repeat_n(value, (*count).max(0) as usize))
                    .collect();
                assert_eq!((tree.count_rows(), tree.max_value()), (rows.len() as i64, rows.last().copied()));
                for rank in [0, rng.random_range(0..=rows.len()), rows.len()] {
                    let expected =
                        rows.get(rank).map(|value| (*value, rows.partition_point(|row| row <= value) as i64));
                    assert_eq!(tree.find_value_at_rank(rank as i64), expected);
                }
            }
            assert!(matches!(&tree.root, Node::Leaf(entries) if entries.is_empty()));
        }
    }

    #[test]
    fn ten_times_the_values_take_at_most_thirteen_times_the_comparisons() {
        let comparisons = |values: i64| {
            let count = Cell::new(0u64);
            let compare = |a: &i64, b: &i64| {
                count.set(count.get() + 1);
                a.cmp(b)
            };
            let mut tree = CountedTree::default();
            for times in [1, -1] {
                (0..values).for_each(|value| _ = tree.add(value * 7919 % values, times, compare));
            }
            count.get()
        };
        assert!(comparisons(300_000) <= 13 * comparisons(30_000));
    }
}
