//! The recommender, compared with a recomputation from its definition.

use crate::learn::item_graph::ItemGraph;
use crate::learn::random::SeededRandom;
use ef_proto::plan::RecommenderSettings;

const UNLIMITED: RecommenderSettings = RecommenderSettings {
    history: 3,
    count: 5,
    remember: 1000,
    max_neighbours: 1000,
    max_items: 1000,
    half_life: 1_000_000,
};

fn click(graph: &mut ItemGraph, history: &mut Vec<u64>, item: usize) -> Vec<usize> {
    let mut proposed = Vec::new();
    graph.record_click(history, &item.to_be_bytes());
    graph.propose_items(history, |key| proposed.push(usize::from_be_bytes(key.try_into().unwrap())));
    proposed
}

#[test]
fn proposals_equal_a_recomputation() {
    const ITEMS: usize = 30;
    for seed in 0..10 {
        let (mut graph, mut random) = (ItemGraph::new(UNLIMITED, Vec::new(), 0), SeededRandom(seed));
        let (mut clicks, mut pairs) = ([0f64; ITEMS], [[0f64; ITEMS]; ITEMS]);
        let mut customers = vec![(Vec::new(), Vec::<usize>::new()); 60];
        for _ in 0..800 {
            let ((history, had), item) =
                (&mut customers[random.below(60)], random.below(ITEMS).min(random.below(ITEMS)));
            let proposed = click(&mut graph, history, item);
            if !had.contains(&item) {
                clicks[item] += 1.0;
                for other in had.iter().rev().take(3) {
                    pairs[item][*other] += 1.0;
                    pairs[*other][item] += 1.0;
                }
                had.push(item);
            }
            let score = |k: usize| {
                had.iter()
                    .rev()
                    .take(3)
                    .map(|j| pairs[*j][k] / (clicks[*j].max(20.0) * clicks[k].max(20.0)).sqrt())
                    .sum::<f64>()
            };
            let rank = |k: &usize| (-score(*k), -clicks[*k], *k);
            let mut expected: Vec<usize> = (0..ITEMS).filter(|k| clicks[*k] > 0.0 && !had.contains(k)).collect();
            expected.sort_by(|one, other| rank(one).partial_cmp(&rank(other)).unwrap());
            expected.truncate(5);
            // Equal scores from different terms may be rounded differently.
            let terms =
                |k: usize| (clicks[k].max(20.0), Vec::from_iter(had.iter().rev().take(3).map(|j| pairs[*j][k])));
            let agrees = |(a, b): (&usize, &usize)| {
                a == b || score(*a) > 0.0 && (score(*a) - score(*b)).abs() < 1e-6 && !had.contains(a)
            };
            let keeps_ties = proposed.windows(2).all(|it| terms(it[0]) != terms(it[1]) || rank(&it[0]) < rank(&it[1]));
            assert!(
                proposed.len() == expected.len() && proposed.iter().zip(&expected).all(agrees) && keeps_ties,
                "{proposed:?}, {expected:?}"
            );
        }
    }
}

#[test]
fn single_shared_customer_does_not_outrank_a_bestseller() {
    const TENT: usize = 0;
    const ODDITY: usize = 1;
    const BREAD: usize = 2;
    const PEGS: usize = 3;

    let mut graph = ItemGraph::new(UNLIMITED, Vec::new(), 0);
    let baskets: [(&[usize], usize); 4] =
        [(&[TENT, ODDITY], 1), (&[TENT, BREAD], 8), (&[TENT, PEGS], 5), (&[BREAD], 92)];
    for (basket, customers) in baskets {
        for mut history in vec![Vec::new(); customers] {
            for item in basket {
                click(&mut graph, &mut history, *item);
            }
        }
    }

    // The scores are proportional to 5 / √20, 8 / √100 and 1 / √20.
    assert_eq!(click(&mut graph, &mut Vec::new(), TENT), [PEGS, BREAD, ODDITY]);
}

#[test]
fn state_stays_bounded_and_follows_a_changing_catalogue() {
    let limits = RecommenderSettings { remember: 10, max_neighbours: 8, max_items: 100, half_life: 1000, ..UNLIMITED };
    let (mut graph, mut random, mut histories) =
        (ItemGraph::new(limits, Vec::new(), 0), SeededRandom(1), vec![Vec::new(); 50]);
    for number in 0..100_000 {
        let (item, history) = (number / 100 + random.below(30), &mut histories[random.below(50)]);
        let proposed = click(&mut graph, history, item);
        assert!(
            !proposed.contains(&item) && history.len() <= 10 && proposed.iter().all(|it| it + 150 > number / 100),
            "{number}: {proposed:?}"
        );
    }
    assert!(
        graph.items.len() <= 100
            && graph.items.iter().all(|item| item.neighbours.len() <= 8)
            && graph.memory_bytes() < 30_000
    );
}
