//! A sorted multiset that finds a value by its rank: a B+ tree whose inner nodes know the number of rows below each child.
//!
//! Every operation takes logarithmic time. Empty nodes are removed, but sparse ones are not merged: they only give back
//! their spare capacity. A small multiset is a single vector.

use crate::keys::prefetch;
use std::cmp::Ordering;
use std::slice::Iter;

/// A node is split when it has this many entries or children.
const NODE_MAX: usize = 64;

/// Values in the order that the caller defines, each with a count. A count may be negative; such a value has no rows.
#[derive(Clone)]
pub struct CountedTree<T>(Node<T>);

#[derive(Clone)]
enum Node<T> {
    Leaf(Vec<(T, i64)>),
    Inner(Vec<Child<T>>),
}

#[derive(Clone)]
struct Child<T> {
    /// No value in this child is smaller, and all values in earlier children are. Unused for the first child.
    least: T,
    rows: i64,
    node: Node<T>,
}

impl<T> Default for CountedTree<T> {
    fn default() -> CountedTree<T> {
        CountedTree(Node::Leaf(Vec::new()))
    }
}

impl<T: Clone> CountedTree<T> {
    /// The sum of the positive counts.
    pub fn rows(&self) -> i64 {
        self.0.rows()
    }

    /// Adds `times` to the value's count, and returns its previous count. A value whose count becomes 0 is removed.
    pub fn add(&mut self, value: T, times: i64, compare: impl Fn(&T, &T) -> Ordering + Copy) -> i64 {
        let before = self.0.add(value, times, compare);
        if let Some(right) = self.0.split() {
            let node = std::mem::replace(&mut self.0, Node::Leaf(Vec::new()));
            self.0 = Node::Inner(vec![Child { least: right.least.clone(), rows: node.rows(), node }, right]);
        }
        while let Node::Inner(children) = &mut self.0
            && children.len() < 2
        {
            self.0 = children.pop().map_or(Node::Leaf(Vec::new()), |child| child.node);
        }
        before
    }

    /// The value of the row with this rank, counted from 0, and the number of rows up to and including that value.
    pub fn at_rank(&self, rank: i64) -> Option<(&T, i64)> {
        let mut node = &self.0;
        let mut rows = 0;
        loop {
            let mut holds = |count: i64| {
                rows += count.max(0);
                rows > rank
            };

            match node {
                Node::Leaf(entries) => {
                    return entries.iter().find(|entry| holds(entry.1)).map(|entry| (&entry.0, rows));
                }
                Node::Inner(children) => {
                    let child = children.iter().find(|child| holds(child.rows))?;
                    (node, rows) = (&child.node, rows - child.rows);
                }
            }
        }
    }

    /// The greatest value that has rows.
    pub fn last(&self) -> Option<&T> {
        let mut node = &self.0;
        loop {
            match node {
                Node::Leaf(entries) => return entries.iter().rfind(|entry| entry.1 > 0).map(|entry| &entry.0),
                Node::Inner(children) => node = &children.iter().rfind(|child| child.rows > 0)?.node,
            }
        }
    }

    /// The values in order, each with its count.
    pub fn iter(&self) -> CountedValues<'_, T> {
        let mut values = CountedValues { entries: [].iter(), path: Vec::new() };
        values.enter(&self.0);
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

    fn rows(&self) -> i64 {
        match self {
            Node::Leaf(entries) => entries.iter().map(|entry| entry.1.max(0)).sum(),
            Node::Inner(children) => children.iter().map(|child| child.rows).sum(),
        }
    }

    fn add(&mut self, value: T, times: i64, compare: impl Fn(&T, &T) -> Ordering + Copy) -> i64 {
        if let Node::Leaf(entries) = self {
            // A binary search would wait for these cache lines one after the other.
            entries.iter().step_by((64 / size_of::<(T, i64)>()).max(1)).for_each(|entry| prefetch(entry));
        }

        match self {
            Node::Leaf(entries) => match entries.binary_search_by(|entry| compare(&entry.0, &value)) {
                Err(at) => {
                    // Many multisets never get a second value.
                    entries.reserve_exact(usize::from(entries.is_empty()));
                    entries.insert(at, (value, times));
                    0
                }
                Ok(at) => {
                    let before = entries[at].1;
                    entries[at].1 += times;
                    if entries[at].1 == 0 {
                        entries.remove(at);
                        if entries.capacity() > 4 * entries.len() + 4 {
                            entries.shrink_to(2 * entries.len());
                        }
                    }
                    before
                }
            },
            Node::Inner(children) => {
                let at = children[1..].partition_point(|child| compare(&child.least, &value).is_le());
                let child = &mut children[at];
                let before = child.node.add(value, times, compare);
                child.rows += (before + times).max(0) - before.max(0);
                if let Some(right) = child.node.split() {
                    child.rows -= right.rows;
                    children.insert(at + 1, right);
                } else if child.node.len() == 0 {
                    children.remove(at);
                }
                before
            }
        }
    }

    /// Splits off the upper half of a full node.
    fn split(&mut self) -> Option<Child<T>> {
        let (least, node) = match self {
            _ if self.len() < NODE_MAX => return None,
            Node::Leaf(entries) => (entries[NODE_MAX / 2].0.clone(), Node::Leaf(entries.split_off(NODE_MAX / 2))),
            Node::Inner(children) => {
                (children[NODE_MAX / 2].least.clone(), Node::Inner(children.split_off(NODE_MAX / 2)))
            }
        };
        Some(Child { least, rows: node.rows(), node })
    }
}

/// An iterator over the values of a [`CountedTree`] and their counts.
pub struct CountedValues<'a, T> {
    entries: Iter<'a, (T, i64)>,
    path: Vec<Iter<'a, Child<T>>>,
}

impl<'a, T> CountedValues<'a, T> {
    fn enter(&mut self, node: &'a Node<T>) {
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
                Some(child) => self.enter(&child.node),
                None => self.path.truncate(self.path.len() - 1),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::rngs::SmallRng;
    use rand::{Rng, SeedableRng};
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
                assert_eq!((tree.rows(), tree.last()), (rows.len() as i64, rows.last().copied()));
                for rank in [0, rng.random_range(0..=rows.len()), rows.len()] {
                    let expected =
                        rows.get(rank).map(|value| (*value, rows.partition_point(|row| row <= value) as i64));
                    assert_eq!(tree.at_rank(rank as i64), expected);
                }
            }
            assert!(matches!(&tree.0, Node::Leaf(entries) if entries.is_empty()));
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
