//! A message's fields, and their table by number. The field that followed the last one in earlier messages is tried
//! first.

use super::MessageField;

/// Field numbers up to this one are looked up in an array.
const TABLE_MAX: u32 = 1024;

/// A message, read or written as a row.
#[derive(Clone, Debug, PartialEq)]
pub struct Message {
    /// The field of each column, in the order of the schema.
    pub fields: Vec<MessageField>,
    /// Fields without a column that clear one with a column: (their number, the oneof).
    pub rivals: Vec<(u32, u32)>,
    table: Vec<Target>,
    /// Fields with larger numbers, in order.
    sparse: Vec<(u32, Target)>,
}

/// The meaning of a field's number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    Field(usize),
    /// The field has no column, but it clears the columns of this oneof.
    Rival(u32),
    Unknown,
}

impl Message {
    pub(super) fn new(fields: Vec<MessageField>, rivals: Vec<(u32, u32)>) -> Message {
        let targets = fields.iter().enumerate().map(|(index, field)| (field.number, Target::Field(index)));
        let of_rivals = rivals.iter().map(|(number, oneof)| (*number, Target::Rival(*oneof)));
        let mut sparse: Vec<(u32, Target)> = targets.chain(of_rivals).collect();
        sparse.sort_by_key(|(number, _)| *number);
        let most = sparse.iter().map(|(number, _)| *number).filter(|number| *number <= TABLE_MAX).max().unwrap_or(0);
        let mut table = vec![Target::Unknown; most as usize + 1];
        sparse.retain(|(number, target)| match table.get_mut(*number as usize) {
            Some(place) => {
                *place = *target;
                false
            }
            None => true,
        });
        Message { fields, rivals, table, sparse }
    }

    /// `expected`: the field that is tried first, stored by the caller.
    #[inline(always)]
    pub fn find(&self, number: u32, expected: &mut usize) -> Target {
        if let Some(field) = self.fields.get(*expected)
            && field.number == number
        {
            let found = *expected;
            *expected += 1;
            return Target::Field(found);
        }
        let target = match self.table.get(number as usize) {
            Some(target) => *target,
            None => {
                let at = self.sparse.binary_search_by_key(&number, |(number, _)| *number);
                at.map_or(Target::Unknown, |at| self.sparse[at].1)
            }
        };
        if let Target::Field(index) = target {
            *expected = index + 1;
        }
        target
    }
}
