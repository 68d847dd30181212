//! Models are run, trained and rolled out.

mod exported;
mod federated;
mod late_labels;
mod lifecycle;
mod switch;
