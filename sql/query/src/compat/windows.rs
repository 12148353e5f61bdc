//! Expands named windows (`WINDOW w AS (…)`), so that every window function has its full specification. The rules are
//! PostgreSQL's.

use model::{Error, Result, error};
use sqlparser::ast::{
    Distinct, Expr, Function, Ident, NamedWindowExpr, OrderBy, OrderByKind, Select, WindowFrameBound, WindowSpec,
    WindowType,
};

use syntax::build::{self, fold_ident};
use syntax::parser::markers::position_of;
use syntax::visit::{break_on, visit_own_expressions_mut};

/// The start of the constant partition key that marks a frame with EXCLUDE. `current`, `group` or `ties` follows.
pub(crate) const EXCLUSION_KEY: &str = "\u{1}exclude ";

/// Replaces references to named windows with their definitions in one SELECT, including its ORDER BY.
///
/// # Errors
///
/// 42704 if a window is not defined. 42P20 if a window overrides a clause of the window that it builds on.
pub(super) fn expand_named_windows(select: &mut Select, order_by: Option<&mut OrderBy>) -> Result<()> {
    if select.named_window.is_empty() {
        return Ok(());
    }
    let mut known: Vec<(String, WindowSpec)> = Vec::new();
    for definition in std::mem::take(&mut select.named_window) {
        let name = fold_ident(&definition.0);
        if known.iter().any(|(other, _)| *other == name) {
            return Err(locate_error(error!(WindowingError, "window \"{name}\" is already defined"), &definition.0));
        }
        let spec = match definition.1 {
            NamedWindowExpr::NamedWindow(other) => find_window(&known, &other)?.clone(),
            NamedWindowExpr::WindowSpec(spec) => merge_with_base(spec, &known)?,
        };
        known.push((name, spec));
    }
    expand_calls(&mut select.projection, &known)?;
    if let Some(Distinct::On(keys)) = &mut select.distinct {
        keys.iter_mut().try_for_each(|key| expand_calls(key, &known))?;
    }
    expand_calls(&mut select.qualify, &known)?;
    if let Some(OrderBy { kind: OrderByKind::Expressions(keys), .. }) = order_by {
        expand_calls(keys, &known)?;
    }
    Ok(())
}

/// Subqueries are left alone, because they have their own named windows.
fn expand_calls(tree: &mut impl syntax::visit::VisitMut, known: &[(String, WindowSpec)]) -> Result<()> {
    let expand = |expr: &mut Expr| -> Result<()> {
        let Expr::Function(sqlparser::ast::Function { over: Some(window), .. }) = expr else { return Ok(()) };
        *window = WindowType::WindowSpec(match window {
            WindowType::NamedWindow(name) => find_window(known, name)?.clone(),
            WindowType::WindowSpec(spec) => merge_with_base(spec.clone(), known)?,
        });
        Ok(())
    };
    visit_own_expressions_mut(tree, |expr| break_on(expand(expr).err())).break_value().map_or(Ok(()), Err)
}

/// Fails with 42704 if a window function refers to an undefined window.
pub(super) fn reject_undefined_window(expr: &Expr) -> Result<()> {
    let Expr::Function(function) = expr else { return Ok(()) };
    match &function.over {
        Some(WindowType::NamedWindow(name) | WindowType::WindowSpec(WindowSpec { window_name: Some(name), .. })) => {
            find_window(&[], name).map(|_| ())
        }
        _ => Ok(()),
    }
}

/// Expands a window specification such as `(w ORDER BY x)` by copying in the clauses of the named window `w`, which is
/// looked up in `known`.
fn merge_with_base(mut spec: WindowSpec, known: &[(String, WindowSpec)]) -> Result<WindowSpec> {
    let Some(name) = spec.window_name.take() else { return Ok(spec) };
    let base = find_window(known, &name)?;
    let refuse =
        |what: &str| Err(locate_error(error!(WindowingError, "{what} of window \"{}\"", fold_ident(&name)), &name));
    if !spec.partition_by.is_empty() {
        return refuse("cannot override PARTITION BY clause");
    }
    if !spec.order_by.is_empty() && !base.order_by.is_empty() {
        return refuse("cannot override ORDER BY clause");
    }
    if base.window_frame.is_some() {
        let error =
            error!(WindowingError, "cannot copy window \"{}\" because it has a frame clause", fold_ident(&name));
        return Err(locate_error(error.with_hint("Omit the parentheses in this OVER clause."), &name));
    }
    spec.partition_by.clone_from(&base.partition_by);
    if spec.order_by.is_empty() {
        spec.order_by.clone_from(&base.order_by);
    }
    Ok(spec)
}

fn find_window<'k>(known: &'k [(String, WindowSpec)], name: &Ident) -> Result<&'k WindowSpec> {
    let window_name = fold_ident(name);
    let found = known.iter().find(|(known, _)| *known == window_name).map(|(_, spec)| spec);
    found.ok_or_else(|| locate_error(error!(UndefinedObject, "window \"{window_name}\" does not exist"), name))
}

fn locate_error(error: Error, name: &Ident) -> Error {
    match position_of(&Expr::Identifier(name.clone())) {
        0 => error,
        position => error.at(position),
    }
}

/// Takes the parser's marker for EXCLUDE out of a window's frame. It becomes a constant partition key, which survives
/// planning until `frame_exclusion` finds it.
pub(super) fn mark_exclusion(expr: &mut Expr) -> Option<()> {
    let Expr::Function(Function { over: Some(WindowType::WindowSpec(window)), .. }) = expr else { return None };
    let start = &mut window.window_frame.as_mut()?.start_bound;
    let (WindowFrameBound::Preceding(offset) | WindowFrameBound::Following(offset)) = start else { return None };
    let Expr::Function(marker) = offset.as_deref()? else { return None };
    let is_marker = super::system_name(&marker.name)? == syntax::parser::FRAME_EXCLUSION;
    let [excluded, written] = build::arguments(marker).filter(|_| is_marker)?[..] else { return None };
    let key = build::text(&format!("{EXCLUSION_KEY}{}", build::as_string_literal(excluded)?));
    // DataFusion drops a key that is a bare literal.
    window.partition_by.push(Expr::Nested(Box::new(key)));
    match build::as_string_literal(written) {
        Some("unbounded") => *offset = None,
        Some("current") => *start = WindowFrameBound::CurrentRow,
        _ => *offset = Some(Box::new(written.clone())),
    }
    Some(())
}
