//! Arithmetic as in jq, which has one type of number. The library tells integers from floats, so whole results become integers
//! here. Unlike in jq, integers of any size stay exact. Pure.

use jaq_core::ValT as _;
use jaq_json::{Error, Num, Val, ValR};
use jaq_std::ValT as _;

use super::OUTPUT_BYTES_MAX;

/// From here on, jq prints a whole float with an exponent too.
const WHOLE_MAX: f64 = 1e17;

pub(super) fn whole(value: Val) -> Val {
    match value {
        Val::Num(Num::Float(float)) if float.fract() == 0.0 && float.abs() < WHOLE_MAX => Val::from(float as isize),
        other => other,
    }
}

/// Makes an integer of a number, and leaves NaN and other values as they are.
pub(super) fn rounded(value: Val, round: fn(f64) -> f64) -> Val {
    match value.as_f64() {
        Some(float) if !value.is_int() && !float.is_nan() => Val::from(round(float) as isize),
        _ => value,
    }
}

pub(super) fn multiply(left: Val, right: Val) -> ValR {
    let ((Val::TStr(text), times @ Val::Num(_)) | (times @ Val::Num(_), Val::TStr(text))) = (&left, &right) else {
        return left * right;
    };
    let times = rounded(times.clone(), f64::floor).as_isize().unwrap_or(isize::MAX);
    match usize::try_from(times) {
        // This is usually `.price * .quantity` with a price that is a text.
        Ok(times) if text.len().saturating_mul(times) > OUTPUT_BYTES_MAX => {
            Err(Error::str("* would repeat a text beyond 4 MiB; to multiply, convert it with tonumber"))
        }
        Ok(times) => Ok(Val::utf8_str(text.repeat(times))),
        Err(_) => Ok(Val::Null),
    }
}

pub(super) fn divide(left: Val, right: Val) -> ValR {
    check_divisor(&left, &right)?;
    let exact = left.as_isize().zip(right.as_isize()).filter(|(left, right)| left.checked_rem(*right) == Some(0));
    exact.map_or_else(|| left / right, |(left, right)| Ok(Val::from(left / right)))
}

pub(super) fn remainder(left: Val, right: Val) -> ValR {
    let (left, right) = (rounded(left, f64::trunc), rounded(right, f64::trunc));
    check_divisor(&left, &right)?;
    left % right
}

fn check_divisor(left: &Val, right: &Val) -> Result<(), Error> {
    match right.as_f64() == Some(0.0) {
        true => Err(Error::str(format_args!("cannot divide {left} by zero"))),
        false => Ok(()),
    }
}

/// Keeps the digits of a JSON number, and also takes forms such as `007`, `+1` and `.5`.
pub(super) fn parse(value: Val) -> ValR {
    if matches!(value, Val::Num(_)) {
        return Ok(value);
    }
    let text = value.as_utf8_bytes().and_then(|bytes| std::str::from_utf8(bytes).ok()).unwrap_or_default().trim_ascii();
    let is_numeric = text.bytes().all(|byte| byte.is_ascii_digit() || b"+-.eE".contains(&byte));
    match (Num::from_str_radix(text, 10), text.parse::<f64>()) {
        (Some(integer), _) => Ok(Val::Num(integer)),
        _ if is_numeric && serde_json::from_str::<serde::de::IgnoredAny>(text).is_ok() => Val::from_num(text),
        (_, Ok(float)) if is_numeric => Ok(whole(Val::from(float))),
        _ => Err(Error::str(format_args!("cannot parse {value} as a number"))),
    }
}
