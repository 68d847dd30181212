//! A table of rules that changes in the cloud every day, and its copies on the sites' disks.
//!
//! A site may only ever use rows that a completed checkpoint of the cloud has had together, and in the end every
//! connected site has the database's rows.

use super::world::{SITES, SimFleet, YearCheckResult};
use bytes::Bytes;
use ef_worker::connector::bridge_rules::tables::{PublishedTable, SiteTableCopy};
use rand::RngExt;
use std::collections::{BTreeMap, HashSet};

const KEYS: u8 = 120;
const CHANGES_PER_DAY: usize = 30;

/// For each key: the site that the rule is for (`None`: all), and its value.
type Rules = BTreeMap<u8, (Option<usize>, u32)>;

/// What a checkpoint of the cloud has of the rules: the published table, and the rows that its source has read.
#[derive(Clone, Default)]
pub struct SimRulesSnapshot {
    table: Vec<u8>,
    read: Rules,
}

/// The cloud's side of the table of rules.
#[derive(Default)]
pub struct SimRules {
    database: Rules,
    read: Rules,
    table: PublishedTable,
    committed: Option<PublishedTable>,
    /// Every version that a checkpoint has committed.
    versions: HashSet<Rules>,
}

fn row(key: u8, value: u32) -> Vec<u8> {
    [&[key][..], &value.to_le_bytes()].concat()
}

fn is_copy_of(copy: &SiteTableCopy, rules: &Rules, site: usize) -> bool {
    let own = rules.iter().filter(|(_, (of, _))| of.is_none_or(|of| of == site));
    own.map(|(key, (_, value))| row(*key, *value)).eq(copy.rows())
}

impl SimRules {
    pub fn snapshot(&mut self) -> SimRulesSnapshot {
        self.table.compact();
        SimRulesSnapshot { table: self.table.encode(), read: self.read.clone() }
    }

    pub fn commit(&mut self, snapshot: &SimRulesSnapshot) {
        self.committed = Some(PublishedTable::decode(&snapshot.table).expect("it was encoded"));
        self.versions.insert(snapshot.read.clone());
    }

    /// Starts the cloud's job, from a checkpoint or from scratch.
    pub fn restore(&mut self, snapshot: Option<&SimRulesSnapshot>) {
        self.committed = None;
        snapshot.inspect(|snapshot| self.commit(snapshot));
        self.table = self.committed.clone().unwrap_or_default();
        self.read = snapshot.map(|snapshot| snapshot.read.clone()).unwrap_or_default();
    }
}

impl SimFleet {
    /// Users change the database, and the cloud's source reads the differences.
    pub fn change_rules(&mut self) {
        let (mut random, rules) = (self.chance(self.scene << 48), &mut self.rules);
        for _ in 0..if self.is_over { 0 } else { CHANGES_PER_DAY } {
            let (key, site) = (random.random_range(0..KEYS), random.random_range(0..SITES));
            match random.random_range(0..8) {
                0 | 1 => rules.database.remove(&key),
                kind => rules.database.insert(key, ((kind > 2).then_some(site), random.random_range(0..4))),
            };
        }
        for key in (0..KEYS).filter(|key| rules.database.get(key) != rules.read.get(key)) {
            match rules.database.get(&key) {
                Some((site, value)) => {
                    let site = site.map_or("", |site| &self.places[site].name);
                    rules.table.upsert(site, Bytes::from(vec![key]), row(key, *value).into(), self.now as i64);
                }
                None => rules.table.delete(Bytes::from(vec![key]), self.now as i64),
            }
        }
        rules.read = rules.database.clone();
    }

    /// Each connected site asks for the changes, and stores them with its next checkpoint.
    pub fn copy_rules(&mut self) -> YearCheckResult {
        let Some(table) = self.rules.committed.as_ref().filter(|_| self.above.is_some()) else { return Ok(()) };
        for (site, place) in self.places.iter_mut().enumerate().filter(|(_, place)| place.is_connected()) {
            let machine = &mut place.machines[place.at];
            let update = |copy: &SiteTableCopy| {
                copy.with_update_applied(&table.build_update_for(&copy.build_subscribe_request("rules", &place.name))?)
                    .map_err(|error| error.message)
            };
            let next =
                update(&machine.rules)?.map_or_else(|| update(&SiteTableCopy::default()), |next| Ok(Some(next)))?;
            let next = next.ok_or_else(|| format!("{}: the whole table does not fit its checksum", place.name))?;
            if next.checksum() != machine.rules.checksum() && machine.can_checkpoint() {
                machine.rules = SiteTableCopy::decode(&next.encode()).map_err(|error| error.message)?;
                self.stats.copies += 1;
                let mut versions = [&self.rules.read]
                    .into_iter()
                    .filter(|it| self.rules.versions.contains(*it))
                    .chain(&self.rules.versions);
                if !versions.any(|rules| is_copy_of(&machine.rules, rules, site)) {
                    return Err(format!("{}: its alarms follow from rules that never existed together", place.name));
                }
            }
        }
        Ok(())
    }

    pub fn check_rules(&self) -> YearCheckResult {
        for (site, place) in self.places.iter().enumerate().filter(|(_, place)| !place.is_gone) {
            if !is_copy_of(&place.machines[place.at].rules, &self.rules.database, site) {
                return Err(format!("{}: its copy of the rules differs from the database", place.name));
            }
        }
        if self.stats.copies == 0 { Err("no site has ever received rules".into()) } else { Ok(()) }
    }
}
