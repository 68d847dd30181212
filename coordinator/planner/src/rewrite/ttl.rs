//! Finds the table or subquery in FROM that a hint such as `STATE_TTL('orders' = '1d')` refers to.

use crate::statement::ttl::StateTtlHint;
use crate::text::error::PlannerError;
use crate::text::name;
use datafusion_sql::sqlparser::ast::{Ident, ObjectNamePart, Select, TableAlias, TableFactor};

/// Finds the table or subquery that a STATE_TTL hint names, and its alias in the query.
pub fn find_hinted_input<'a>(
    select: &'a mut Select,
    ttl: &StateTtlHint,
) -> Result<(&'a mut TableFactor, TableAlias), PlannerError> {
    let factors = select.from.iter_mut().flat_map(|table| {
        std::iter::once(&mut table.relation).chain(table.joins.iter_mut().map(|join| &mut join.relation))
    });
    let mut input_names = Vec::new();
    for factor in factors {
        let Some(alias) = alias_or_table_name(factor) else { continue };
        if alias.name.value == ttl.input {
            return Ok((factor, alias));
        }
        input_names.push(format!("'{}'", alias.name.value));
    }

    let error = PlannerError::new(format!("the hint STATE_TTL: the query has no input `{}`", ttl.input), ttl.span);
    Err(error.hint(format!(
        "accepted: {}",
        if input_names.is_empty() { "a table in the query's FROM clause".into() } else { input_names.join(", ") }
    )))
}

/// The name of a table or a subquery in the query.
pub fn alias_or_table_name(factor: &TableFactor) -> Option<TableAlias> {
    match factor {
        TableFactor::Table { alias: Some(alias), .. } | TableFactor::Derived { alias: Some(alias), .. } => {
            Some(alias.clone())
        }
        TableFactor::Table { name, args: None, .. } => {
            let name = name.0.last().and_then(ObjectNamePart::as_ident)?;
            // An OPTIONS hint renames its table internally, but the query still refers to it by the original name.
            let original_name = name::strip_options_hint(&name.value).unwrap_or(&name.value);
            let name = Ident { value: original_name.into(), quote_style: Some('`'), span: name.span };
            Some(TableAlias { explicit: false, name, columns: vec![], at: None })
        }
        _ => None,
    }
}
