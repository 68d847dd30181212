//! Q-learning on a task with a known solution.

use crate::learn::q_table::{QTable, find_state_index};
use ef_proto::plan::PolicySettings;

#[test]
fn table_learns_to_give_up_a_small_reward_for_a_later_large_one() {
    // Action 0 earns 1 and returns to the start. Action 1 moves on, and earns 20 at the fourth step.
    let policy = PolicySettings { actions: 2, discount: 0.9, explore: 0.5, lowest: vec![-1], counts: vec![4] };
    let (mut table, mut position, mut reward) = (QTable::new(&policy, 7), 0, None);
    for _ in 0..5000 {
        (position, reward) = match table.learn_and_choose_action(&policy, 0.5, position, reward) {
            (0, _) => (0, Some(1.0)),
            _ => ((position + 1) % 4, Some(if position == 3 { 20.0 } else { 0.0 })),
        };
    }
    let frozen = PolicySettings { explore: 0.0, ..policy.clone() };
    for (state, discounts) in (0..4).zip([3, 2, 1, 0]) {
        let (action, value) = table.learn_and_choose_action(&frozen, 0.0, state, Some(-1e9));
        assert!(
            action == 1 && (value - 20.0 * 0.9f64.powi(discounts) / (1.0 - 0.9f64.powi(4))).abs() < 0.01,
            "{state}: {value}"
        );
    }
    assert_eq!([-2.0, -1.0, 2.0, 3.0].map(|input| find_state_index(&policy, &[input])), [None, Some(0), Some(3), None]);
}

#[test]
fn policy_that_does_not_explore_avoids_untried_actions() {
    let policy = PolicySettings { actions: 3, discount: 0.0, explore: 0.0, lowest: vec![0], counts: vec![1] };
    let mut table = QTable::new(&policy, 1);
    assert!((0..50).all(|_| table.learn_and_choose_action(&policy, 0.1, 0, Some(-5.0)).0 == 0));
}
