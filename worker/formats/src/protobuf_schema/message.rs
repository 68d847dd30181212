//! A protobuf message's fields, indexed by field number. A lookup first tries the field after the previous match.

use super::MessageField;

/// Protobuf field numbers up to this one are looked up directly in an array; larger ones in a sorted list.
const TABLE_MAX: u32 = 1024;

/// A protobuf message type, mapped to the columns of a row.
#[derive(Clone, Debug, PartialEq)]
pub struct ProtobufMessage {
    /// The field of each column, in the order of the schema.
    pub fields: Vec<MessageField>,
    /// Oneof members that map to no column, as (field number, oneof index). Reading one clears the columns of the other
    /// members of its oneof.
    pub rivals: Vec<(u32, u32)>,
    table: Vec<FieldTarget>,
    /// Fields with numbers above `TABLE_MAX`, sorted by number.
    sparse: Vec<(u32, FieldTarget)>,
}

/// The column or oneof that a protobuf field number maps to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FieldTarget {
    Field(usize),
    /// The protobuf field maps to no column, but it belongs to this oneof, so reading it clears the columns of the
    /// oneof's other fields.
    Rival(u32),
    Unknown,
}

impl ProtobufMessage {
    pub(super) fn new(fields: Vec<MessageField>, rivals: Vec<(u32, u32)>) -> ProtobufMessage {
        let targets = fields.iter().enumerate().map(|(index, field)| (field.number, FieldTarget::Field(index)));
        let of_rivals = rivals.iter().map(|(number, oneof)| (*number, FieldTarget::Rival(*oneof)));
        let mut sparse: Vec<(u32, FieldTarget)> = targets.chain(of_rivals).collect();
        sparse.sort_by_key(|(number, _)| *number);

        let most = sparse.iter().map(|(number, _)| *number).filter(|number| *number <= TABLE_MAX).max().unwrap_or(0);
        let mut table = vec![FieldTarget::Unknown; most as usize + 1];
        sparse.retain(|(number, target)| match table.get_mut(*number as usize) {
            Some(place) => {
                *place = *target;
                false
            }
            None => true,
        });
        ProtobufMessage { fields, rivals, table, sparse }
    }

    /// Looks up a field number. `expected` is the index of the field to try first; the caller keeps it between calls.
    #[inline(always)]
    pub fn find(&self, number: u32, expected: &mut usize) -> FieldTarget {
        if let Some(field) = self.fields.get(*expected)
            && field.number == number
        {
            let found = *expected;
            *expected += 1;
            return FieldTarget::Field(found);
        }

        let target = match self.table.get(number as usize) {
            Some(target) => *target,
            None => {
                let at = self.sparse.binary_search_by_key(&number, |(number, _)| *number);
                at.map_or(FieldTarget::Unknown, |at| self.sparse[at].1)
            }
        };

        if let FieldTarget::Field(index) = target {
            *expected = index + 1;
        }
        target
    }
}
