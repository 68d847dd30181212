//! The user's choice about rows of a restored site that its parent holds, because it cannot tell them from repeats.
//!
//! Coordinators store and relay a choice as text, such as `drop:0000002a-70`.

use crate::error::Error;
use std::fmt;
use std::str::FromStr;

/// Names held rows: those that one site has for one stream after one restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HeldRowsCode {
    pub id: u32,
    /// The end of the site's log when the code was shown.
    pub end: u64,
}

/// What becomes of the undecided rows. If both were chosen for a row, the greater applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum HeldRowsAction {
    /// They count, and so do all later ones, until the site is restored again.
    Count,
    /// Those before the code's end are dropped, and count as lost.
    Drop,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HeldRowsChoice {
    pub action: HeldRowsAction,
    pub code: HeldRowsCode,
}

impl fmt::Display for HeldRowsCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:08x}-{}", self.id, self.end)
    }
}

impl FromStr for HeldRowsCode {
    type Err = Error;

    fn from_str(text: &str) -> Result<HeldRowsCode, Error> {
        let parts = text.split_once('-').filter(|(id, _)| id.len() == 8);
        parts
            .and_then(|(id, end)| Some(HeldRowsCode { id: u32::from_str_radix(id, 16).ok()?, end: end.parse().ok()? }))
            .ok_or_else(|| Error::invalid("the code of held rows is like 5f0c21aa-70; `efctl why` shows it"))
    }
}

impl fmt::Display for HeldRowsChoice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.action {
            HeldRowsAction::Count => write!(f, "count:{}", self.code),
            HeldRowsAction::Drop => write!(f, "drop:{}", self.code),
        }
    }
}

impl FromStr for HeldRowsChoice {
    type Err = Error;

    fn from_str(text: &str) -> Result<HeldRowsChoice, Error> {
        match text.split_once(':') {
            Some(("count", code)) => Ok(HeldRowsChoice { action: HeldRowsAction::Count, code: code.parse()? }),
            Some(("drop", code)) => Ok(HeldRowsChoice { action: HeldRowsAction::Drop, code: code.parse()? }),
            _ => Err(Error::invalid("a choice about held rows is count:CODE or drop:CODE")),
        }
    }
}
