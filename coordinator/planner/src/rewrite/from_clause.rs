//! Rewrites the tables of a FROM clause.
//!
//! DataFusion cannot plan table functions, MATCH_RECOGNIZE, or inputs with a STATE_TTL hint. Each of these is moved
//! into a [`TableCall`], which is planned separately, and a placeholder table takes its place. For example,
//! `FROM TABLE(TUMBLE(…)) AS w` becomes `FROM __ef_table_call_0 AS w`.

use super::rewriter::{QueryRewriter, try_visit};
use super::table_call::{ArgumentValue, TableCall, TableCallArgument};
use super::{recognize, ttl};
use crate::logical::udf;
use crate::statement::table_functions::TABLE_FUNCTIONS;
use crate::statement::ttl::STATE_TTL;
use crate::text::build::{as_unnamed_argument, build_call};
use crate::text::error::PlannerError;
use crate::text::name;
use crate::text::token::{to_sql_span, unsupported};
use datafusion_sql::sqlparser::ast::{
    Expr, Function, FunctionArg, FunctionArgExpr, FunctionArguments, Ident, ObjectName, ObjectNamePart, Select,
    Spanned, TableAlias, TableFactor,
};
use datafusion_sql::sqlparser::tokenizer::Span as TokenSpan;
use ef_proto::function::module;

impl QueryRewriter<'_> {
    pub(super) fn rewrite_table_factor(&mut self, factor: &mut TableFactor) -> Result<(), PlannerError> {
        let span = factor.span();
        if self.extract_process_call(factor)? || self.unnest_user_table_function(factor)? {
            return Ok(());
        }

        match factor {
            TableFactor::Table { name, args: None, sample, with_hints, alias, .. } => {
                if sample.is_some() || !with_hints.is_empty() {
                    return Err(unsupported("TABLESAMPLE or a table hint", span, ""));
                }

                self.rewrite_named_table(name, alias, span)
            }
            TableFactor::Table { name, args: Some(args), alias, with_ordinality, .. }
                if name.to_string().eq_ignore_ascii_case("UNNEST") =>
            {
                let arrays = args.args.iter().filter_map(as_unnamed_argument).cloned().collect();
                *factor = build_unnest(arrays, alias.take(), *with_ordinality);
                Ok(())
            }
            TableFactor::Table { name, args: Some(args), alias, .. } => {
                // `FROM HOP(…)` means `FROM TABLE(HOP(…))`.
                let expr = build_table_function_call(name, std::mem::take(&mut args.args), span)?;
                let call = self.parse_table_call(&expr)?;
                let alias = alias.take();
                *factor = self.register_table_call(call, alias);
                Ok(())
            }
            TableFactor::TableFunction { expr, alias } => {
                let call = self.parse_table_call(expr)?;
                let alias = alias.take();
                *factor = self.register_table_call(call, alias);
                Ok(())
            }
            TableFactor::Derived { sample: None, .. } | TableFactor::NestedJoin { .. } => Ok(()),
            TableFactor::Function { name, args, .. } => {
                let construct = format_lateral_call(name, args);
                Err(unsupported(construct, span, "table functions in joins are not supported yet"))
            }
            TableFactor::UNNEST { .. } => Ok(()),
            TableFactor::MatchRecognize { alias, .. } => {
                let alias = alias.take();
                let (mut input, recognize) = recognize::parse_match_recognize(factor.clone(), self)?;
                try_visit(&mut input, self)?;
                let recognize = Some(Box::new(recognize));
                let call = TableCall { recognize, ..TableCall::new("MATCH_RECOGNIZE", input, to_sql_span(span)) };
                *factor = self.register_table_call(call, alias);
                Ok(())
            }
            TableFactor::Pivot { .. } | TableFactor::Unpivot { .. } => Err(unsupported("PIVOT", span, "")),
            _ => {
                Err(unsupported("this kind of table", span, "accepted: a table, a view, (SELECT …), TABLE(TUMBLE(…))"))
            }
        }
    }

    fn rewrite_named_table(
        &mut self,
        name: &ObjectName,
        alias: &mut Option<TableAlias>,
        span: TokenSpan,
    ) -> Result<(), PlannerError> {
        if let Some(ident) = name.0.last().and_then(ObjectNamePart::as_ident) {
            self.name_spans.tables.entry(ident.value.clone()).or_insert(to_sql_span(ident.span));
            // An OPTIONS hint replaces a table by a renamed copy. Alias the copy with the original name, so
            // that `t.column` still resolves.
            if let Some(original_name) = name::strip_options_hint(&ident.value)
                && alias.is_none()
            {
                let name = Ident::with_quote('`', original_name);
                *alias = Some(TableAlias { explicit: false, name, columns: vec![], at: None });
            }
        }

        // Reject a user-written table name that looks like the internal placeholder of a table function call.
        let looks_like_placeholder = TableCall::index_from_placeholder_name(name).is_some();
        let is_user_written = alias.is_none() && self.calls.is_empty();
        if looks_like_placeholder && is_user_written {
            return Err(PlannerError::new(format!("table `{name}` does not exist"), to_sql_span(span)));
        }
        Ok(())
    }

    /// Applies the STATE_TTL hints of a SELECT to the inputs that they name.
    pub(super) fn apply_state_ttl_hints(&mut self, select: &mut Select) -> Result<(), PlannerError> {
        // The hints are stored under the position of their SELECT keyword.
        let position = select.select_token.0.span.start;
        for ttl in self.ttls.remove(&(position.line, position.column)).unwrap_or_default() {
            let (factor, alias) = ttl::find_hinted_input(select, &ttl)?;
            let has_system_time_clause = matches!(factor, TableFactor::Table { version: Some(_), .. });
            if has_system_time_clause {
                let error = PlannerError::new(
                    format!("the hint STATE_TTL: `{}` is looked up, so it has no state to expire", ttl.input),
                    ttl.span,
                );
                return Err(error.hint("accepted: inputs whose rows are kept in state"));
            }

            // The alias moves from the input to its placeholder.
            let mut input = factor.clone();
            if let TableFactor::Table { alias, .. } | TableFactor::Derived { alias, .. } = &mut input {
                *alias = None;
            }

            try_visit(&mut input, self)?;
            let args =
                vec![TableCallArgument { parameter: "TTL", value: ArgumentValue::Number(ttl.ms), span: ttl.span }];
            let call = TableCall { args, ..TableCall::new(STATE_TTL, input, ttl.span) };
            *factor = self.register_table_call(call, Some(alias));
        }
        Ok(())
    }

    /// Replaces a call of a user-defined table function by an UNNEST of its rows. Returns whether `factor` was one.
    fn unnest_user_table_function(&self, factor: &mut TableFactor) -> Result<bool, PlannerError> {
        let (user_call, alias) = match factor {
            TableFactor::TableFunction { expr, alias } => (self.as_user_table_function_call(expr)?, alias),
            TableFactor::Function { name, args, alias, .. } => match args.as_slice() {
                [FunctionArg::Unnamed(FunctionArgExpr::Expr(expr))]
                    if name.to_string().eq_ignore_ascii_case("TABLE") =>
                {
                    (self.as_user_table_function_call(expr)?, alias)
                }
                _ => return Ok(false),
            },
            _ => return Ok(false),
        };

        let Some(user_call) = user_call else { return Ok(false) };
        let with_ordinality = false;
        *factor = build_unnest(vec![user_call], alias.take(), with_ordinality);
        Ok(true)
    }

    /// If `expr` calls a user-defined table function, returns the call under its internal name, which is valid only in
    /// FROM.
    fn as_user_table_function_call(&self, expr: &Expr) -> Result<Option<Expr>, PlannerError> {
        let Expr::Function(function) = expr else { return Ok(None) };
        let Some(user_function) = self.user_functions.get(&function.name.to_string().to_lowercase()) else {
            return Ok(None);
        };
        if user_function.form != module::UdfKind::Table {
            return Err(udf::misplaced_function_error(user_function, to_sql_span(function.span())));
        }
        let name = Ident::with_quote('`', udf::to_internal_name(&user_function.name)).into();
        Ok(Some(Expr::Function(Function { name, ..function.clone() })))
    }
}

fn build_table_function_call(name: &ObjectName, args: Vec<FunctionArg>, span: TokenSpan) -> Result<Expr, PlannerError> {
    if name.to_string().to_lowercase().starts_with("read_") {
        let hint = "accepted: FROM 'readings.csv' in `efctl run -e`; for a job, `efctl sample FILE` declares the table";
        return Err(unsupported(format!("`{name}(…)`"), span, hint));
    }
    if !TABLE_FUNCTIONS.iter().any(|known| name.to_string().eq_ignore_ascii_case(known)) {
        let accepted = format!("accepted: FROM TABLE(f(…)) where f is one of {}", TABLE_FUNCTIONS.join(", "));
        return Err(PlannerError::new(format!("`{name}(…)` in FROM"), to_sql_span(span)).hint(accepted));
    }

    let function = name.0.last().and_then(ObjectNamePart::as_ident).cloned();
    let mut expr = build_call(function.unwrap_or_else(|| Ident::new(name.to_string())), vec![]);
    if let Expr::Function(Function { args: FunctionArguments::List(list), .. }) = &mut expr {
        list.args = args;
    }

    Ok(expr)
}

fn format_lateral_call(name: &ObjectName, args: &[FunctionArg]) -> String {
    // `LATERAL TABLE(f(x))` is parsed as a call of TABLE, and `LATERAL f(x)` as a call of f.
    let list: Vec<String> = args.iter().map(ToString::to_string).collect();
    if name.to_string().eq_ignore_ascii_case("TABLE") {
        format!("LATERAL TABLE({})", list.join(", "))
    } else {
        format!("LATERAL {name}({})", list.join(", "))
    }
}

/// Builds an UNNEST of the given expressions.
fn build_unnest(array_exprs: Vec<Expr>, alias: Option<TableAlias>, with_ordinality: bool) -> TableFactor {
    TableFactor::UNNEST { alias, array_exprs, with_offset: false, with_offset_alias: None, with_ordinality }
}
