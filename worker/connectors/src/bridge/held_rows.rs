//! The rows of a restored site that wait for the user's choice, because the parent cannot tell them from repeats. No I/O.
//!
//! The parent refuses the site's stream from the first such row on, so the rows stay in the site's log, as during an
//! outage. A hold is in no checkpoint: a restarted source finds it again in the site's next chunk.

use super::receiver::SiteCursor;
use ef_proto::clock::format_timestamp;
use ef_proto::connector::{HeldRowsAction, HeldRowsChoice, HeldRowsCode};
use ef_proto::rpc::InputWarning;

/// The records of a site's log that wait for a choice.
#[derive(Clone, Debug)]
pub struct HeldRows {
    /// The generation of the log, and its first unread record.
    pub generation: u64,
    pub first: u64,
    /// The end of the chunk that has caused the hold.
    pub chunk_end: u64,
    /// Its `end` follows the end of the site's log.
    pub code: HeldRowsCode,
    /// Rows after this event time are new. None: no row is known to be new.
    pub newest_repeat_ms: Option<i64>,
}

/// Identifies the held rows of one restore, in one copy of a site's log.
pub fn derive_hold_id(stream: &str, site: &str, restore_id: u64, generation: u64) -> u32 {
    crc32fast::hash(format!("{stream} {site} {restore_id} {generation}").as_bytes())
}

/// What the user has chosen for the undecided rows of the chunk that ends at this record. Dropping covers only the records
/// that its code lists, and takes precedence there.
pub fn find_choice(choices: &[HeldRowsChoice], hold_id: u32, chunk_end: u64) -> Option<HeldRowsAction> {
    let covers_chunk = |choice: &&HeldRowsChoice| {
        choice.code.id == hold_id && (choice.action == HeldRowsAction::Count || chunk_end <= choice.code.end)
    };
    choices.iter().filter(covers_chunk).map(|choice| choice.action).max()
}

impl HeldRows {
    /// False: the site has another log now, or has deleted these records, so its next chunk must be judged.
    pub fn applies_at(&self, cursor: &SiteCursor) -> bool {
        cursor.generation == self.generation && cursor.read.next == self.first && cursor.rewrite.is_none()
    }

    pub fn is_decided(&self, choices: &[HeldRowsChoice]) -> bool {
        find_choice(choices, self.code.id, self.chunk_end).is_some()
    }

    pub fn to_warning(&self, site: &str) -> InputWarning {
        let code = self.code;
        let rows = code.end.saturating_sub(self.first);
        let (undecided, later) = match self.newest_repeat_ms {
            Some(time_ms) => (format!("those up to event time {}", format_timestamp(time_ms)), "newer ones count"),
            None => ("they".into(), "later ones are held again unless you pass both options"),
        };

        InputWarning {
            subject: format!("the rows of site `{site}` are held from record {} on", self.first),
            detail: format!(
                "because {undecided} may have arrived before it was restored; up to {rows} wait on its disk"
            ),
            remedy: format!(
                "If they are new, run `efctl set site {site} --count-held {code}`. If they are repeats, run \
                 `efctl set site {site} --drop-held {code}`; {later}."
            ),
            is_urgent: true,
        }
    }

    /// The reason with which the site's stream is refused. The site reports only its first 300 characters.
    pub fn explain_refusal(&self, site: &str) -> String {
        let code = self.code;
        let rows = code.end.saturating_sub(self.first);
        format!(
            "up to {rows} are held, because they may have arrived before the site was restored; run \
             `efctl set site {site} --count-held {code}`, or `--drop-held {code}`"
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dropping_covers_only_the_listed_records_of_its_restore() {
        let choose = |texts: &[&str], hold_id, chunk_end| {
            let choices: Vec<HeldRowsChoice> = texts.iter().map(|text| text.parse().expect("a choice")).collect();
            find_choice(&choices, hold_id, chunk_end)
        };
        let [count, drop] = ["count:0000002a-70", "drop:0000002a-70"];

        assert_eq!([choose(&[drop], 42, 70), choose(&[drop], 42, 71)], [Some(HeldRowsAction::Drop), None]);
        assert_eq!(choose(&[count, drop], 42, 70), Some(HeldRowsAction::Drop));
        assert_eq!(choose(&[drop, count], 42, 71), Some(HeldRowsAction::Count));
        assert_eq!(choose(&[drop, count], 43, 70), None);
    }
}
