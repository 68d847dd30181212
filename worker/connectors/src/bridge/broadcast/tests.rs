//! The two ends of a broadcast table against a plain map, with random changes, absences and restores.

use super::{PublishedTable, SiteTableCopy};
use bytes::Bytes;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use std::collections::BTreeMap;

const SITES: [&str; 5] = ["north", "north/moss", "north/oslo", "north-east", "south"];

fn bytes(text: impl ToString) -> Bytes {
    text.to_string().into()
}

/// Brings a copy up to date as the subscriber does. Returns the bytes of rows that were sent.
fn follow(table: &PublishedTable, site: &str, copy: &mut SiteTableCopy) -> usize {
    let update = table.build_update_for(&copy.build_subscribe_request("s", site)).unwrap();
    let Some(next) = copy.with_update_applied(&update).unwrap() else {
        *copy = SiteTableCopy::default();
        return update.changes.len() + follow(table, site, copy);
    };
    *copy = next;
    update.changes.len()
}

#[test]
fn copies_equal_their_part_of_the_table_after_any_history() {
    for seed in 0..200 {
        let mut random = SmallRng::seed_from_u64(seed);
        let (mut table, mut plain) = (PublishedTable::default(), BTreeMap::<Bytes, (&str, Bytes)>::new());
        let mut backup = (table.encode(), plain.clone());
        let mut copies = SITES.map(|_| SiteTableCopy::default());
        for _ in 0..500 {
            let (key, at) = (bytes(random.random_range(0..40)), random.random_range(0..SITES.len()));
            match random.random_range(0..100) {
                0..50 => {
                    let (site, row) = (if seed % 2 == 0 { SITES[at] } else { "" }, bytes(random.random_range(0..3)));
                    table.upsert(site, key.clone(), row.clone(), 0);
                    plain.insert(key, (site, row));
                }
                50..85 => {
                    table.delete(key.clone(), 0);
                    plain.remove(&key);
                }
                85..88 => table.compact(),
                88 => backup = (table.encode(), plain.clone()),
                89 => (table, plain) = (PublishedTable::decode(&backup.0).unwrap(), backup.1.clone()),
                _ => {
                    follow(&table, SITES[at], &mut copies[at]);
                    let is_own =
                        |site: &str| ["", SITES[at]].contains(&site) || site.starts_with(&format!("{}/", SITES[at]));
                    let expected: Vec<&[u8]> =
                        plain.values().filter(|(site, _)| is_own(site)).map(|(_, row)| &row[..]).collect();
                    assert_eq!(copies[at].rows().collect::<Vec<_>>(), expected, "seed {seed}");
                    assert_eq!(SiteTableCopy::decode(&copies[at].encode()).unwrap(), copies[at], "seed {seed}");
                }
            }
        }
    }
}

#[test]
fn only_the_newest_row_of_each_changed_key_travels() {
    let mut random = SmallRng::seed_from_u64(1);
    let (mut table, mut copy) = (PublishedTable::default(), SiteTableCopy::default());
    (0..10_000).for_each(|key| table.upsert("north", bytes(key), bytes(random.random::<u64>()), 0));
    assert!(follow(&table, "north", &mut copy) > 80_000);
    assert_eq!(follow(&table, "north", &mut copy), 0, "unchanged");
    table.upsert("south", bytes("other"), bytes(1), 0);
    assert_eq!(follow(&table, "north", &mut copy), 0, "changed for another site");
    (0..10_000).for_each(|change| table.upsert("north", bytes(change % 3), bytes(random.random::<u64>()), 0));
    assert!((1..150).contains(&follow(&table, "north", &mut copy)));
}

#[test]
fn deleted_keys_do_not_accumulate() {
    let mut table = PublishedTable::default();
    table.upsert("", bytes("stays"), bytes(0), 0);
    for key in 0..10_000 {
        table.upsert("", bytes(key), bytes(0), 0);
        table.delete(bytes(key), 0);
        table.compact();
    }
    assert!(table.encode().len() < 200);
}

#[test]
fn copy_over_the_limit_is_refused_for_its_site_alone() {
    let mut table = PublishedTable::default();
    (0..9).for_each(|key| table.upsert("north", bytes(key), vec![0; 1 << 20].into(), 0));
    let update = |site| table.build_update_for(&SiteTableCopy::default().build_subscribe_request("s", site));
    assert!(update("north").unwrap_err().contains("9.0 MiB of rows for this site, and a copy is limited to 8 MiB"));
    assert!(update("south").is_ok());
}
