//! The assignment problem: pairs rows with columns so that the sum of their gains is greatest (the Hungarian method).

/// Returns the pairs (row, column) whose gain is above zero. `gains` is a matrix of finite numbers, row by row.
pub fn best_pairs(gains: &[f32], rows: usize, columns: usize) -> Vec<(usize, usize)> {
    // Most objects overlap nothing but their own track, so leave out the rows and columns without any gain.
    let gain = |row: usize, column: usize| gains[row * columns + column];
    let used_rows: Vec<usize> = (0..rows).filter(|row| (0..columns).any(|column| gain(*row, column) > 0.0)).collect();
    let used_columns: Vec<usize> =
        (0..columns).filter(|column| used_rows.iter().any(|row| gain(*row, *column) > 0.0)).collect();
    let swaps = used_rows.len() > used_columns.len();
    let pair = |few: usize, many: usize| {
        if swaps { (used_rows[many], used_columns[few]) } else { (used_rows[few], used_columns[many]) }
    };
    let cost = |few, many| {
        let (row, column) = pair(few, many);
        -f64::from(gain(row, column))
    };
    let owners = cheapest(used_rows.len().min(used_columns.len()), used_rows.len().max(used_columns.len()), cost);
    let pairs = owners.into_iter().enumerate().filter_map(|(many, few)| Some(pair(few?, many)));
    pairs.filter(|(row, column)| gain(*row, *column) > 0.0).collect()
}

/// Assigns each of `rows` to its own one of at least as many `columns`, and returns the row of each column. Each row is added
/// along a shortest augmenting path; the potentials keep the reduced costs from becoming negative.
fn cheapest(rows: usize, columns: usize, cost: impl Fn(usize, usize) -> f64) -> Vec<Option<usize>> {
    // The extra column holds the row that is being added.
    let mut owners = vec![None; columns + 1];
    let mut row_potentials = vec![0.0; rows];
    let mut column_potentials = vec![0.0; columns + 1];

    for added in 0..rows {
        owners[columns] = Some(added);
        let mut slacks = vec![f64::INFINITY; columns];
        let mut previous = vec![columns; columns];
        let mut is_visited = vec![false; columns + 1];
        let mut current = columns;

        while let Some(row) = owners[current] {
            is_visited[current] = true;
            let mut step = f64::INFINITY;
            let mut next = 0;
            for column in (0..columns).filter(|column| !is_visited[*column]) {
                let reduced = cost(row, column) - row_potentials[row] - column_potentials[column];
                if reduced < slacks[column] {
                    (slacks[column], previous[column]) = (reduced, current);
                }
                // Among equals a free column ends the search at once.
                if slacks[column] < step || slacks[column] == step && owners[column].is_none() {
                    (step, next) = (slacks[column], column);
                }
            }

            for column in 0..=columns {
                match owners[column].filter(|_| is_visited[column]) {
                    Some(owner) => {
                        row_potentials[owner] += step;
                        column_potentials[column] -= step;
                    }
                    None => slacks[column] -= step,
                }
            }
            current = next;
        }

        while current != columns {
            owners[current] = owners[previous[current]];
            current = previous[current];
        }
    }

    owners.truncate(columns);
    owners
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::{RngExt, SeedableRng, rngs::SmallRng};

    fn brute_force(gains: &[f32], columns: usize, taken: u32) -> f32 {
        let Some((row, rest)) = gains.split_at_checked(columns) else { return 0.0 };
        let free = (0..columns).filter(|column| taken >> column & 1 == 0);
        free.map(|column| row[column] + brute_force(rest, columns, taken | 1 << column))
            .fold(brute_force(rest, columns, taken), f32::max)
    }

    #[test]
    fn sum_of_gains_equals_that_of_brute_force() {
        let mut random = SmallRng::seed_from_u64(7);
        for _ in 0..2_000 {
            let (rows, columns) = (random.random_range(0..6), random.random_range(1..6));
            let gains: Vec<f32> = (0..rows * columns).map(|_| random.random_range(-4..8).max(0) as f32).collect();
            let pairs = best_pairs(&gains, rows, columns);
            assert!(pairs.iter().all(|a| pairs.iter().filter(|b| a.0 == b.0 || a.1 == b.1).count() == 1));
            let total: f32 = pairs.iter().map(|(row, column)| gains[row * columns + column]).sum();
            assert_eq!(total, brute_force(&gains, columns, 0), "{gains:?} in {columns} columns");
        }
    }
}
