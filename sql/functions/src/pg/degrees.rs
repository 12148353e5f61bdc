//! Trigonometric functions in degrees. Their results are exact where the true value is 0, 1/2 or 1, or the angle of
//! one.

use datafusion::logical_expr::ScalarUDF;
use syntax::pgtype::PgType;

use super::math::apply_in_domain;
use super::scalar::{Body, Cell, RowFunction, float};

pub(super) fn functions() -> Vec<ScalarUDF> {
    let unary = |name, body: Body| RowFunction::new(name, "f", PgType::FLOAT8, body).udf();
    vec![
        unary("sind", |_, args| apply_in_domain(sine, &args[0])),
        unary("cosd", |_, args| apply_in_domain(cosine, &args[0])),
        unary("tand", |_, args| apply_in_domain(|angle| sine(angle) / cosine(angle) + 0.0, &args[0])),
        unary("cotd", |_, args| apply_in_domain(|angle| cosine(angle) / sine(angle) + 0.0, &args[0])),
        unary("asind", |_, args| apply_in_domain(|ratio| to_degrees(ratio.asin(), ratio), &args[0])),
        unary("acosd", |_, args| apply_in_domain(|ratio| to_degrees(ratio.acos(), ratio), &args[0])),
        unary("atand", |_, args| apply_in_domain(|ratio| ratio.atan().to_degrees(), &args[0])),
        RowFunction::new("atan2d", "ff", PgType::FLOAT8, |_, args| {
            Ok(Cell::Float(float(&args[0])?.atan2(float(&args[1])?).to_degrees()))
        })
        .udf(),
    ]
}

fn sine(angle: f64) -> f64 {
    let turn = angle.abs() % 360.0;
    let acute = (turn % 180.0).min(180.0 - turn % 180.0);
    let magnitude = if acute == 30.0 { 0.5 } else { acute.to_radians().sin() };
    // Adding zero turns -0 into 0.
    0.0 + if (turn > 180.0) == (angle < 0.0) { magnitude } else { -magnitude }
}

fn cosine(angle: f64) -> f64 {
    sine(90.0 - angle.abs() % 360.0)
}

/// Converts the angle whose sine or cosine is `ratio`.
fn to_degrees(radians: f64, ratio: f64) -> f64 {
    if ratio.abs() == 0.5 { radians.to_degrees().round() } else { radians.to_degrees() }
}
