//! Gives the columns of a SELECT the names that Flink gives them.
//!
//! For example, the columns of `SELECT t.a, a + 1, u.a` are named `a`, `EXPR$1` and `a0`.

use datafusion_sql::sqlparser::ast::{AccessExpr, Expr, Ident, SelectItem};
use std::collections::{HashMap, HashSet};

/// The alias that each item needs. None means that the item needs no new alias.
pub(super) fn output_column_names(items: &[SelectItem]) -> Vec<Option<String>> {
    let has_wildcard =
        items.iter().any(|item| matches!(item, SelectItem::Wildcard(_) | SelectItem::QualifiedWildcard(..)));
    let mut taken = TakenNames { names: HashSet::new(), next_suffixes: HashMap::new() };

    let aliases = items.iter().enumerate().map(|(index, item)| {
        let name = derive_column_name(item, index)?;
        // The columns of a wildcard are not known yet, so duplicates cannot be numbered.
        let alias = if has_wildcard { name.clone() } else { taken.reserve_unique_name(&name) };
        let is_already_named =
            matches!(item, SelectItem::UnnamedExpr(Expr::Identifier(_)) | SelectItem::ExprWithAlias { .. });
        if is_already_named && alias == name { None } else { Some(alias) }
    });
    aliases.collect()
}

/// Sets the aliases that [`output_column_names`] has chosen.
pub(super) fn apply_column_names(items: &mut [SelectItem], names: Vec<Option<String>>) {
    for (item, name) in items.iter_mut().zip(names) {
        let Some(name) = name else { continue };
        let expr = match item {
            SelectItem::UnnamedExpr(expr) | SelectItem::ExprWithAlias { expr, .. } => expr.clone(),
            _ => continue,
        };
        *item = SelectItem::ExprWithAlias { expr, alias: Ident::with_quote('`', name) };
    }
}

/// The name of the item at `index`, before duplicates are numbered. None for a wildcard.
fn derive_column_name(item: &SelectItem, index: usize) -> Option<String> {
    Some(match item {
        SelectItem::UnnamedExpr(Expr::Identifier(ident)) => ident.value.clone(),
        SelectItem::UnnamedExpr(Expr::CompoundIdentifier(parts)) => parts.last()?.value.clone(),
        SelectItem::UnnamedExpr(Expr::CompoundFieldAccess { access_chain, .. }) => match access_chain.last() {
            Some(AccessExpr::Dot(Expr::Identifier(ident))) => ident.value.clone(),
            _ => format!("EXPR${index}"),
        },
        SelectItem::UnnamedExpr(_) => format!("EXPR${index}"),
        SelectItem::ExprWithAlias { alias, .. } => alias.value.clone(),
        _ => return None,
    })
}

struct TakenNames {
    names: HashSet<String>,
    /// For each name, the next number to try after it.
    next_suffixes: HashMap<String, usize>,
}

impl TakenNames {
    /// Takes the first free one of `name`, `name0`, `name1` and so on.
    fn reserve_unique_name(&mut self, name: &str) -> String {
        let suffix = self.next_suffixes.entry(name.to_string()).or_default();
        let mut unique = name.to_string();
        while self.names.contains(&unique) {
            unique = format!("{name}{suffix}");
            *suffix += 1;
        }
        self.names.insert(unique.clone());
        unique
    }
}
