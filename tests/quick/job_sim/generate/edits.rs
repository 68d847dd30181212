//! Generates the edits of a job, and queries that resemble its others.

use super::Generator;
use crate::query::{Aggregate, JoinType, Query, Step, Table, Window};
use crate::scenario::{Edit, Feature, Insert, Job};
use rand::RngExt;
use std::collections::VecDeque;

impl Generator {
    /// Redraws the arguments of one step.
    fn mutate(&mut self, query: &mut Query) {
        if !query.1.is_empty() && self.random.random() {
            let input = self.random.random_range(0..query.1.len());
            return self.mutate(&mut query.1[input]);
        }

        loop {
            let step = if query.1.is_empty() { self.pick_scan() } else { self.pick_step() };
            if std::mem::discriminant(&step) == std::mem::discriminant(&query.0) {
                query.0 = step;
                return;
            }
        }
    }

    /// Removes a filter, or puts one after a step.
    pub(super) fn toggle_filter(&mut self, query: &mut Query) {
        if matches!(query.0, Step::Filter(_)) {
            *query = query.1.remove(0);
        } else if !query.1.is_empty() && self.random.random_bool(0.8) {
            let input = self.random.random_range(0..query.1.len());
            self.toggle_filter(&mut query.1[input]);
        } else {
            *query = Query(Step::Filter(self.pick(&[2, 4])), vec![query.clone()]);
        }
    }

    /// Puts a step without state before the last one, or replaces the one that is there.
    fn vary_input(&mut self, Query(_, inputs): &mut Query) {
        let step = self.pick_row_wise_step();
        match inputs.first_mut() {
            Some(input) if input.0.is_row_wise() && input.1.len() == 1 => input.0 = step,
            Some(input) => *input = Query(step, vec![input.clone()]),
            None => {}
        }
    }

    /// One of the INSERTs so far, with a similar query.
    pub(super) fn vary_insert(&mut self) -> Insert {
        loop {
            let mut insert = self.pick(&self.inserts.clone());
            if self.random.random_bool(0.45) {
                self.toggle_filter(&mut insert.query);
            } else if self.uses(Feature::Edits, 0.25) {
                self.vary_input(&mut insert.query);
            } else {
                self.mutate(&mut insert.query);
            }
            if self.accepts(&insert.query) && (!insert.upserts || insert.query.is_keyed_by_id()) {
                return insert;
            }
        }
    }

    /// An aggregation of one step, whose state depends on all that the step does.
    pub(super) fn generate_summary(&mut self) -> Query {
        let depth = self.pick(&[0, 1, 1]);
        let input = self.generate_query(depth);
        let step = self.pick(&[
            Step::Group(Aggregate::Sum),
            Step::Group(Aggregate::Count),
            Step::Window(Window::Hop, Aggregate::Sum),
        ]);

        let mut summary = Query(step, vec![input.clone()]);
        if depth == 0 {
            self.vary_input(&mut summary);
        }
        if self.accepts(&summary) { summary } else { input }
    }

    /// A query that the edits of modules, files and aggregates all affect, if that is accepted.
    pub(super) fn generate_edit_target(&mut self) -> Query {
        let scans = [self.pick_scan(), Step::Scan(Table::File)].map(|scan| Query(scan, Vec::new()));
        let joined = Query(Step::Enrich(JoinType::Left), scans.to_vec());
        let counted = Query(Step::Group(Aggregate::Count), vec![Query(Step::Function, vec![joined])]);

        if self.accepts(&counted) { counted } else { self.generate_query(1) }
    }

    /// The union of a query and a similar one, if that is accepted.
    pub(super) fn unite_with_variant(&mut self, query: Query) -> Query {
        let mut variant = query.clone();
        if self.random.random() {
            self.toggle_filter(&mut variant)
        } else {
            self.mutate(&mut variant)
        }

        let union = Query(Step::Union, vec![query.clone(), variant]);
        let is_alone = |step| matches!(step, Step::Train(_) | Step::CalendarWindow(_));
        if self.accepts(&union) && !union.any(is_alone) { union } else { query }
    }

    /// The first query with a further step, if that is accepted.
    pub(super) fn extend_first_query(&mut self) -> Query {
        let first = self.inserts[0].query.clone();
        let step = self.pick_step();
        let extended = Query(step, vec![first.clone(); step.count_inputs()]);
        if self.accepts(&extended) { extended } else { first }
    }

    pub(super) fn generate_edits(&mut self, job: &Job) -> VecDeque<Edit> {
        if self.features.contains(&Feature::InputEdits) {
            // A table that is added a second time would be read again.
            let mut edits = VecDeque::from([Edit::ToggleUnion, Edit::ChangeExcludedValue, Edit::ChangeExcludedValue]);
            edits.rotate_left(self.pick(&[0, 0, 1, 2]));
            return edits;
        }

        let counts: &[usize] = if self.has_any(&[Feature::Variety]) { &[3] } else { &[1, 2, 3] };
        let count = if self.uses(Feature::Edits, 1.0) { self.pick(counts) } else { 0 };
        (0..count).map(|_| self.generate_edit(job)).collect()
    }

    fn generate_edit(&mut self, job: &Job) -> Edit {
        if self.uses(Feature::Variety, 0.8) {
            use Edit::*;

            let of_tables = [ReorderColumns, ToggleOptions, WidenValues, ChangeFile, ChangeModule];
            let of_queries = [RemoveFirst, Reverse, ReorderAggregates, ChangeAggregateFilter];
            return self.pick(&[&of_tables[..], &of_queries].concat());
        }
        if self.uses(Feature::Aggregations, 0.35) {
            let of_keys = job.has_second_key_first.map(|_| Edit::ReorderKeys);
            let of_columns = self.pick(&[Edit::WidenValues, Edit::ReorderColumns]);
            let of_results = self.pick(&[Edit::ToggleExtraAggregate, Edit::ReorderAggregates, Edit::OmitX]);
            return Edit::Both(Box::new([of_keys.unwrap_or(of_columns), of_results]));
        }

        // Edits that change nothing in most jobs.
        let special_edits = [
            (Edit::ChangeZone, job.zone_hours.is_some()),
            (Edit::ChangeModule, self.has_step(|step| step == Step::Function)),
            (
                Edit::ChangeAggregateFilter,
                self.has_step(|step| matches!(step, Step::Group(Aggregate::Count) | Step::Window(_, Aggregate::Count))),
            ),
            (
                Edit::OmitX,
                self.inserts.len() == 1
                    && self.has_step(|step| matches!(step, Step::Join(_) | Step::FilteredJoin(_) | Step::TopN { .. })),
            ),
            (Edit::ReorderKeys, job.has_second_key_first.is_some()),
        ];
        for (edit, applies) in special_edits {
            if applies && self.random.random_bool(0.3) {
                return edit;
            }
        }

        if self.uses(Feature::Dimensions, 0.35) {
            return Edit::Put(self.add_insert());
        }

        match self.random.random_range(0..18) {
            0 if self.features.contains(&Feature::OneStep) => Edit::ChangeComputedKey,
            0..=2 if !self.features.contains(&Feature::OneStep) => Edit::Put(self.add_insert()),
            1..=4 | 13 | 15.. => {
                let insert = self.vary_insert();
                self.inserts.push(insert.clone());
                Edit::Put(insert)
            }
            14 => self.pick(&[Edit::ToggleOptions, Edit::ReorderColumns]),
            5 => self.pick(&[Edit::Reverse, Edit::RemoveFirst]),
            6 | 7 => Edit::ToggleExtraAggregate,
            8 => Edit::ReorderAggregates,
            9 | 10 => Edit::OmitX,
            _ => self.pick(&[Edit::WidenValues, Edit::ChangeComputedKey, Edit::ChangeFile]),
        }
    }
}
