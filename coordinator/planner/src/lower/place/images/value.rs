//! Describes what a value reveals of a job's tables, for the analysis that keeps images from leaving their tier.
//!
//! A value has a [`Dependency`] on each part of a record that it is computed from, and a [`Derivation`] states how:
//! `image` is `Exact`, `TO_BASE64(image)` is `Whole`, a substring of that is a `Piece`, and a number parsed from the
//! substring is an `Influence`. Further operations only move a dependency later in this order, or drop it.
//!
//! [`ValueId`]s serve to prove that `IMAGE_BLUR(image, objects)` blurs the objects that were detected in that very
//! image.

use ef_proto::keys::hash_bytes;
use ef_proto::schema::DataType;
use std::collections::BTreeSet;
use std::fmt::Debug;

/// A part of a table's records.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RecordPart {
    pub table: String,
    /// A column, followed by the fields or keys within it. The items of an array share its path. Empty: the whole
    /// record.
    pub path: Vec<String>,
}

impl RecordPart {
    pub fn contains(&self, other: &RecordPart) -> bool {
        self.table == other.table && other.path.starts_with(&self.path)
    }
}

/// How far a value is from the part that it was computed from. The length or digest of a whole image does not reveal
/// it, but those of its pieces do.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Derivation {
    /// The part itself, so selecting a field narrows it.
    Exact,
    /// All of the part, in another encoding or beside other data.
    Whole,
    /// A rectangle from an image.
    Cropped,
    /// Any piece of the part, such as a substring.
    Piece,
    /// A number, or a choice, that depends on the part.
    Influence,
}

/// Whether an image has passed `IMAGE_BLUR`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Blurring {
    None,
    /// The boxes may be those of another image.
    Unproven,
    Proven,
}

/// One way in which a value depends on a table.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Dependency {
    pub part: RecordPart,
    pub derivation: Derivation,
    pub blurring: Blurring,
}

impl Dependency {
    /// Whether the value may hold the part's content, instead of only being influenced by it.
    pub fn may_hold_content(&self) -> bool {
        self.derivation < Derivation::Influence
    }
}

/// Within one row, values with the same id are equal.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ValueId(u64);

impl ValueId {
    pub fn new(definition: impl Debug) -> ValueId {
        ValueId(hash_bytes(format!("{definition:?}").as_bytes()))
    }
}

/// The origin of a column or of an expression's result.
#[derive(Clone, Debug, Default)]
pub struct ValueLineage {
    pub id: ValueId,
    /// The image before any change that keeps its geometry. Otherwise equal to `id`.
    pub original: ValueId,
    /// The image in which a model has found these objects.
    pub detected_in: Option<ValueId>,
    pub dependencies: BTreeSet<Dependency>,
    /// The fields of a ROW that the query has built.
    pub fields: Vec<ValueLineage>,
}

impl ValueLineage {
    pub fn new(id: ValueId, dependencies: impl IntoIterator<Item = Dependency>) -> ValueLineage {
        ValueLineage { id, original: id, dependencies: dependencies.into_iter().collect(), ..ValueLineage::default() }
    }

    pub fn from_table_path(table: &str, path: Vec<String>) -> ValueLineage {
        let part = RecordPart { table: table.into(), path };
        let id = ValueId::new(&part);
        ValueLineage::new(id, [Dependency { part, derivation: Derivation::Exact, blurring: Blurring::None }])
    }

    pub fn from_whole_record(table: &str) -> ValueLineage {
        ValueLineage::from_table_path(table, Vec::new())
    }

    /// The value of a column of a UNION.
    pub fn merge_branches(branches: &[&ValueLineage]) -> ValueLineage {
        ValueLineage {
            id: merge_ids(branches.iter().map(|value| value.id).collect()),
            original: merge_ids(branches.iter().map(|value| value.original).collect()),
            detected_in: branches.iter().map(|value| value.detected_in).collect::<Option<_>>().map(merge_ids),
            dependencies: branches.iter().flat_map(|value| value.dependencies.clone()).collect(),
            fields: Vec::new(),
        }
    }

    /// Gives the value new ids when it is combined with another row, as in a join. The same column of that row has a
    /// different value.
    pub fn rederive_ids_for_row(&mut self, row: ValueId) {
        for id in [&mut self.id, &mut self.original].into_iter().chain(&mut self.detected_in) {
            *id = ValueId::new((row, *id));
        }
        self.fields.clear();
    }

    /// The dependencies of a result that is derived from this value.
    pub fn derive_dependencies(&self, derivation: Derivation) -> Vec<Dependency> {
        let dependencies = self.dependencies.iter().cloned();
        dependencies.map(|old| Dependency { derivation: old.derivation.max(derivation), ..old }).collect()
    }

    /// The dependencies of a measure of this value, such as its length or digest. Those up to `harmless` are dropped,
    /// and the others become an `Influence`.
    pub fn influences_beyond(&self, harmless: Derivation) -> Vec<Dependency> {
        let revealed = self.dependencies.iter().filter(|dependency| dependency.derivation > harmless).cloned();
        revealed.map(|old| Dependency { derivation: Derivation::Influence, ..old }).collect()
    }

    /// The dependencies of the field or key at `path`. Those that cannot be narrowed get the derivation `otherwise`.
    pub fn dependencies_at_path(&self, path: &[String], otherwise: Derivation) -> Vec<Dependency> {
        let mut selected: Vec<Dependency> = self.dependencies.iter().cloned().collect();
        for dependency in &mut selected {
            if dependency.derivation == Derivation::Exact {
                dependency.part.path.extend_from_slice(path);
            } else {
                dependency.derivation = dependency.derivation.max(otherwise);
            }
        }
        selected
    }

    /// The parts whose content the value may hold.
    pub fn list_contained_parts(&self) -> impl Iterator<Item = RecordPart> {
        let held = self.dependencies.iter().filter(|dependency| dependency.may_hold_content());
        held.map(|dependency| dependency.part.clone())
    }

    /// A type such as INT cannot contain an image, so the dependencies of such a value become an `Influence`.
    pub fn limit_to_what_type_can_hold(self, ty: &DataType) -> ValueLineage {
        if may_hold_image(ty) {
            self
        } else {
            ValueLineage::new(self.id, self.derive_dependencies(Derivation::Influence))
        }
    }
}

pub fn may_hold_image(ty: &DataType) -> bool {
    matches!(ty, DataType::Bytes | DataType::String) || ty.is_nested()
}

fn merge_ids(ids: Vec<ValueId>) -> ValueId {
    if ids.iter().all(|id| *id == ids[0]) { ids[0] } else { ValueId::new(ids) }
}
