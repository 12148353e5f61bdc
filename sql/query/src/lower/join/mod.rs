//! Lowers one join in FROM: its condition, the columns that USING or NATURAL merges, and the sides that remain visible.

pub(crate) mod asof_join;
pub(crate) mod flatten;

use model::{Result, fail};
use sqlparser::ast::{BinaryOperator, Expr, Join, JoinConstraint, JoinOperator, ObjectName, ObjectNamePart};

use super::scope::{LeftSide, Scope};
use super::{Env, Lowering};
use syntax::build;
use syntax::build::fold_name_parts;
use syntax::parser::markers::TimeJoinClause;

impl Lowering<'_> {
    /// Lowers the condition of a join whose right side has just been added to `scope`.
    pub(super) fn lower_join_constraint(
        &mut self,
        join: &mut Join,
        env: &Env,
        scope: &mut Scope,
        left: LeftSide,
    ) -> Result<()> {
        let kind = join.join_operator.clone();
        let (first, before) = left.items;
        let (outer_left, outer_right) = nullable_sides(&kind);
        scope.items[first..before].iter_mut().for_each(|item| item.nullable |= outer_left);
        scope.items[before..].iter_mut().for_each(|item| item.nullable |= outer_right);

        let constraint = match &mut join.join_operator {
            JoinOperator::Join(c)
            | JoinOperator::Inner(c)
            | JoinOperator::Left(c)
            | JoinOperator::LeftOuter(c)
            | JoinOperator::Right(c)
            | JoinOperator::RightOuter(c)
            | JoinOperator::FullOuter(c)
            | JoinOperator::CrossJoin(c)
            | JoinOperator::Semi(c)
            | JoinOperator::LeftSemi(c)
            | JoinOperator::RightSemi(c)
            | JoinOperator::Anti(c)
            | JoinOperator::LeftAnti(c)
            | JoinOperator::RightAnti(c) => c,
            _ => fail!(FeatureNotSupported, "unsupported join type; use INNER, LEFT, RIGHT, FULL or CROSS JOIN"),
        };

        match constraint {
            JoinConstraint::On(condition) => match TimeJoinClause::from_marker(condition) {
                Some(join) => *condition = self.lower_asof_join(join, condition, &kind, scope, left, env)?,
                None => {
                    // DataFusion would not read a quoted literal as a boolean here.
                    if self.context.tdengine_functions || build::as_string_literal(condition).is_some() {
                        super::dialect::as_condition(condition);
                    }
                    self.lower_expr(condition, scope, env)?;
                    super::window::time_origin::follow_join(condition, scope);
                }
            },
            JoinConstraint::Using(columns) => {
                let names: Vec<String> = columns.iter().filter_map(|name| fold_name_parts(name).pop()).collect();
                if let Some(condition) = merge_using_columns(&names, scope, left, &kind)? {
                    *constraint = JoinConstraint::On(condition);
                }
            }
            JoinConstraint::Natural => {
                scope.has_natural_join = true;
                // Hidden columns have the same names in all tables, so expand NATURAL over the visible columns only.
                // The shared ones have the order of the left side.
                let [mut shared, right] =
                    [first..before, before..scope.items.len()].map(|side| scope.subscope(side).list_visible_names());
                shared.retain(|name| right.contains(name));
                let name = |name: &String| ObjectName(vec![ObjectNamePart::Identifier(build::ident(name))]);
                *constraint = match merge_using_columns(&shared, scope, left, &kind)? {
                    Some(condition) => JoinConstraint::On(condition),
                    None if shared.is_empty() => JoinConstraint::On(build::boolean(true)),
                    None => JoinConstraint::Using(shared.iter().map(name).collect()),
                };
            }
            JoinConstraint::None if matches!(kind, JoinOperator::CrossJoin(_)) => {}
            JoinConstraint::None => self.refuse_mistake(
                model::error!(SyntaxError, "syntax error: JOIN needs ON or USING")
                    .with_hint("To pair all rows of both sides, write CROSS JOIN."),
            )?,
        }

        // The side that a SEMI or ANTI join only tests is not visible to the rest of the query.
        match kind {
            JoinOperator::Semi(_) | JoinOperator::LeftSemi(_) | JoinOperator::Anti(_) | JoinOperator::LeftAnti(_) => {
                scope.hide_tables(before..scope.items.len());
            }
            JoinOperator::RightSemi(_) | JoinOperator::RightAnti(_) => scope.hide_tables(first..before),
            _ => {}
        }
        Ok(())
    }
}

/// Returns whether a join can fill its left side and its right side with NULLs.
pub(super) fn nullable_sides(kind: &JoinOperator) -> (bool, bool) {
    match kind {
        JoinOperator::Left(_) | JoinOperator::LeftOuter(_) => (false, true),
        JoinOperator::Right(_) | JoinOperator::RightOuter(_) => (true, false),
        JoinOperator::FullOuter(_) => (true, true),
        _ => (false, false),
    }
}

/// Records in `scope` that USING or NATURAL merges the columns `names`.
///
/// If an earlier join already merged one of them, returns an ON condition that must replace USING or NATURAL. In
/// `a JOIN b USING (x) JOIN c USING (x)`, DataFusion would compare `c.x` with `a.x` instead of the merged column.
fn merge_using_columns(
    names: &[String],
    scope: &mut Scope,
    left: LeftSide,
    join: &JoinOperator,
) -> Result<Option<Expr>> {
    let mut pairs = Vec::new();
    let mut again = false;
    for (at, name) in names.iter().enumerate() {
        let (left_key, right_key, merged) = scope.merge_column(name, left, at, join)?;
        again |= merged;
        let equality = build::binary(left_key, BinaryOperator::Eq, right_key);
        super::window::time_origin::follow_join(&equality, scope);
        pairs.push(equality);
    }
    Ok(build::all_of(pairs).filter(|_| again))
}
