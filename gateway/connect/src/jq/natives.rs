//! The functions in Rust that `rewrite.rs` and `definitions.jq` call. This file only passes arguments, which the library hands over
//! last first. Pure.

use jaq_core::box_iter::box_once;
use jaq_core::native::{Filter, Fun, bome, run, unary, v};
use jaq_core::{Bind, Cv, Native, RunPtr, ValT as _, ValXs};
use jaq_json::{Error, Val, ValR, ValX};
use jaq_std::ValT as _;

use super::program::Counted;
use super::regex::Search;
use super::{local, numbers, paths, size};

#[expect(clippy::redundant_closure_for_method_calls, reason = "a method's path is not general over the lifetime")]
pub(super) fn all() -> impl Iterator<Item = Fun<Counted>> {
    let (filter, value) = (|| Bind::Fun(()), || Bind::Var(()));
    let plain: [Filter<RunPtr<Counted>>; 20] = [
        ("_add", v(2), |call| calculate(call, |left, right| left + right)),
        ("_subtract", v(2), |call| calculate(call, |left, right| left - right)),
        ("_multiply", v(2), |call| calculate(call, numbers::multiply)),
        ("_divide", v(2), |call| calculate(call, numbers::divide)),
        ("_remainder", v(2), |call| calculate(call, numbers::remainder)),
        ("_floor", v(0), |call| bome(Ok(numbers::rounded(call.1, f64::floor)))),
        ("_ceil", v(0), |call| bome(Ok(numbers::rounded(call.1, f64::ceil)))),
        ("_tonumber", v(0), |call| bome(numbers::parse(call.1))),
        ("_local_number", v(1), |call| unary(call, |value, mark| local::number(value, &mark))),
        ("_local_time", v(3), |mut call| {
            let choice = call.0.pop_var();
            let zone = call.0.pop_var();
            bome(local::time(&call.1, &call.0.pop_var(), &zone, &choice))
        }),
        ("_join", v(1), |call| unary(call, join)),
        ("_modify", [filter(), filter()].into(), |call| box_once(modify(call))),
        ("_setpath", v(2), |mut call| {
            let (new, path) = (call.0.pop_var(), call.0.pop_var());
            bome(paths::items(&path).and_then(|path| paths::set(&mut call.1, path, new)).map(|()| call.1))
        }),
        ("_delpaths", v(1), |call| {
            unary(call, |mut value, list| {
                let list = paths::items(&list)?.iter().map(paths::items).collect::<Result<Vec<_>, _>>()?;
                paths::delete(&mut value, &list).map(|()| value)
            })
        }),
        ("_test", v(2), |call| search(call, |search| search.test())),
        ("_match", v(2), |call| search(call, |search| search.matches())),
        ("_capture", v(2), |call| search(call, |search| search.captures())),
        ("_scan", v(2), |call| search(call, |search| search.scan())),
        ("_split", v(2), |call| search(call, |search| search.split())),
        ("_sub", [filter(), value(), value()].into(), |call| box_once(substitute(call))),
    ];
    let whole = Native::<Counted>::new(|call| bome(Ok(numbers::whole(call.1)))).with_paths(|call| box_once(Ok(call.1)));
    let checked =
        Native::<Counted>::new(|call| bome(Ok(size::checked(call.1)))).with_paths(|call| box_once(Ok(call.1)));
    // The state of `reduce` is the last output of its update. One known output also lets the library free earlier states.
    let last = Native::<Counted>::new(|mut call| {
        let (update, context) = call.0.pop_fun();
        box_once(update.run((context, call.1)).try_fold(Val::Null, |_, output| output))
    });
    let last = last.with_paths(|mut call| {
        let (update, context) = call.0.pop_fun();
        update.paths((context, call.1))
    });
    let with_paths = [("_whole", v(0), whole), ("_checked", v(0), checked), ("_last", [filter()].into(), last)];
    plain.into_iter().map(run::<Counted>).chain(with_paths)
}

fn calculate(call: Cv<'_, Counted>, operation: fn(Val, Val) -> ValR) -> ValXs<'_, Val> {
    let (mut context, input) = call;
    // The input is often the left operand too, which can grow in place only if nothing else holds it.
    drop(input);
    let (left, right) = (context.pop_var(), context.pop_var());
    bome(operation(left, right).map(numbers::whole).map(size::checked))
}

/// Replaces the value at each path by the first output of the update, and removes those for which there is none.
fn modify(call: Cv<'_, Counted>) -> ValX<'_> {
    let (mut context, mut value) = call;
    let ((update, update_context), (places, places_context)) = (context.pop_fun(), context.pop_fun());
    let mut found = Vec::new();
    #[expect(clippy::default_trait_access, reason = "the library does not export the type")]
    for place in places.paths((places_context, (value.clone(), Default::default()))) {
        let mut path: Vec<Val> = place?.1.iter().cloned().collect();
        path.reverse();
        found.push(path);
    }
    let mut removed = Vec::new();
    for path in &found {
        match update.run((update_context.clone(), paths::take(&mut value, path)?)).next() {
            Some(new) => paths::set(&mut value, path, new?)?,
            None => removed.push(&path[..]),
        }
    }
    paths::delete(&mut value, &removed)?;
    Ok(value)
}

fn search(mut call: Cv<'_, Counted>, result: fn(&Search<'_>) -> ValR) -> ValXs<'_, Val> {
    let (flags, pattern) = (call.0.pop_var(), call.0.pop_var());
    bome(Search::new(&call.1, &pattern, &flags).and_then(|search| result(&search)))
}

fn substitute(mut call: Cv<'_, Counted>) -> ValX<'_> {
    let (flags, pattern, (text, context)) = (call.0.pop_var(), call.0.pop_var(), call.0.pop_fun());
    Search::new(&call.1, &pattern, &flags)?.substitute(|groups| text.run((context.clone(), groups)).collect())
}

fn join(items: Val, separator: Val) -> Result<Val, Error> {
    let separator = if separator == Val::Null { &[][..] } else { separator.try_as_bytes()? };
    let mut joined = Vec::new();
    for (index, item) in items.values().enumerate() {
        if index > 0 {
            joined.extend_from_slice(separator);
        }
        match item? {
            Val::Null => {}
            item => joined.extend_from_slice(item.into_string().try_as_bytes()?),
        }
        size::check_text(joined.len());
    }
    Ok(Val::utf8_str(joined))
}
