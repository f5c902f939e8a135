//! Parses a jq program, and rewrites its syntax tree so that the library's operators behave like those of jq. It also refuses
//! mistakes that would affect every record. Pure.

use jaq_core::load::lex::{StrPart, Tok, Token};
use jaq_core::load::parse::{BinaryOp, Pattern, Term};
use jaq_core::load::{Lexer, Parser};
use jaq_core::ops::Math;
use jaq_core::path::{Opt, Part, Path};

use super::regex;

type Tree<'s> = Term<&'s str>;

/// No program can contain these names.
const REMAINDER: &str = "!remainder";
const OPERAND: &str = "$!operand";

/// The library's functions whose result is a float even if it is whole.
const FLOATING: &str = "acos acosh asin asinh atan atan2 atanh cbrt copysign cos cosh drem erf erfc exp exp10 exp2 expm1 fabs \
    fdim fma fmax fmin fmod gamma hypot j0 j1 jn ldexp lgamma log log10 log1p log2 logb nearbyint pow pow10 range remainder \
    rint scalb scalbln significand sin sinh sqrt tan tanh tgamma trunc";

/// The functions whose result can be larger than their input, and that do not check its size themselves.
const GROWING: &str = "@base64 @html @json @sh @text @uri add explode flatten implode indices map split strflocaltime strftime \
    tobytes tojson tostring";

/// Returns `None` if the code is not one term.
pub(super) fn parse(code: &str) -> Option<Tree<'_>> {
    let tokens = mark_remainders(Lexer::new(code).lex().ok()?);
    Parser::new(&tokens).parse(Parser::term).ok()
}

/// The library binds `%` more tightly than `*` and `/`, and its tree has no parentheses. So `a % b` is parsed as
/// `a * REMAINDER * b`.
fn mark_remainders(tokens: Vec<Token<&str>>) -> Vec<Token<&str>> {
    let mut marked = Vec::with_capacity(tokens.len());
    for mut token in tokens {
        mark_inside(&mut token);
        match token {
            Token("%", Tok::Sym) => {
                marked.extend([Token("*", Tok::Sym), Token(REMAINDER, Tok::Word), Token("*", Tok::Sym)]);
            }
            token => marked.push(token),
        }
    }
    marked
}

fn mark_inside(token: &mut Token<&str>) {
    match &mut token.1 {
        Tok::Block(tokens) => *tokens = mark_remainders(std::mem::take(tokens)),
        Tok::Str(parts) => {
            for part in parts {
                if let StrPart::Term(token) = part {
                    mark_inside(token);
                }
            }
        }
        _ => {}
    }
}

/// The functions that it calls are in `definitions.jq` and `natives.rs`.
pub(super) fn rewrite(term: &mut Tree<'_>) -> Result<(), String> {
    check(term)?;
    if let Term::BinOp(left, operator @ BinaryOp::Math(Math::Mul), _) = term
        && let Term::BinOp(dividend, _, mark) = &mut **left
        && matches!(**mark, Term::Call(REMAINDER, _))
    {
        **left = std::mem::take(&mut **dividend);
        *operator = BinaryOp::Math(Math::Rem);
    }
    children(term).into_iter().try_for_each(rewrite)?;
    *term = match std::mem::take(term) {
        Term::BinOp(left, operator, right) => binary(*left, operator, *right),
        Term::Path(head, path) => indexed(*head, path),
        Term::Fold("reduce", values, pattern, mut arguments) => {
            if let Some(update) = arguments.get_mut(1) {
                *update = Term::Call("_last", vec![std::mem::take(update)]);
            }
            Term::Fold("reduce", values, pattern, arguments)
        }
        Term::Call(name, arguments) if FLOATING.split(' ').any(|floating| floating == name) => {
            then(Term::Call(name, arguments), "_whole")
        }
        other if can_grow(&other) => then(other, "_checked"),
        other => other,
    };
    Ok(())
}

fn can_grow(term: &Tree<'_>) -> bool {
    match term {
        Term::Arr(items) => items.is_some(),
        Term::Str(_, parts) => parts.iter().any(|part| matches!(part, StrPart::Term(_))),
        Term::Call(name, _) => GROWING.split(' ').any(|growing| growing == *name),
        _ => false,
    }
}

fn binary<'s>(left: Tree<'s>, operator: BinaryOp<&'s str>, right: Tree<'s>) -> Tree<'s> {
    let update = match operator {
        BinaryOp::Math(operator) => return calculation(left, operator, right),
        BinaryOp::Update => return Term::Call("_modify", vec![left, right]),
        BinaryOp::Assign => Term::Var(OPERAND),
        BinaryOp::UpdateMath(operator) => calculation(Term::Id, operator, Term::Var(OPERAND)),
        BinaryOp::UpdateAlt => Term::BinOp(Box::new(Term::Id), BinaryOp::Alt, Box::new(Term::Var(OPERAND))),
        operator => return Term::BinOp(Box::new(left), operator, Box::new(right)),
    };
    let modification = Term::Call("_modify", vec![left, update]);
    Term::BinOp(Box::new(right), BinaryOp::Pipe(Some(Pattern::Var(OPERAND))), Box::new(modification))
}

/// The right operand comes first, because its outputs are the outer loop in jq.
fn calculation<'s>(left: Tree<'s>, operator: Math, right: Tree<'s>) -> Tree<'s> {
    let name = match operator {
        Math::Add => "_add",
        Math::Sub => "_subtract",
        Math::Mul => "_multiply",
        Math::Div => "_divide",
        Math::Rem => "_remainder",
    };
    Term::Call(name, vec![right, left])
}

/// Lets indexes have fractions, and makes a slice of null null.
fn indexed<'s>(mut head: Tree<'s>, path: Path<Tree<'s>>) -> Tree<'s> {
    let join = |head, parts: Vec<_>| if parts.is_empty() { head } else { Term::Path(Box::new(head), Path(parts)) };
    let mut parts = Vec::new();
    for (part, optional) in path.0 {
        match part {
            Part::Index(Term::Str(..)) | Part::Range(None, None) => parts.push((part, optional)),
            Part::Index(index) => parts.push((Part::Index(then(index, "_floor")), optional)),
            Part::Range(from, to) => {
                let bound = |bound: Option<_>, name| then(bound.unwrap_or(Term::Call("null", Vec::new())), name);
                let name = if matches!(optional, Opt::Optional) { "_optional_slice" } else { "_slice" };
                let whole = join(head, std::mem::take(&mut parts));
                head = Term::Call(name, vec![whole, bound(from, "_floor"), bound(to, "_ceil")]);
            }
        }
    }
    join(head, parts)
}

fn then<'s>(term: Tree<'s>, function: &'s str) -> Tree<'s> {
    Term::BinOp(Box::new(term), BinaryOp::Pipe(None), Box::new(Term::Call(function, Vec::new())))
}

fn check(term: &Tree<'_>) -> Result<(), String> {
    let (pattern, flags) = match term {
        Term::Call("select", conditions) => return check_conditions(conditions.iter()),
        Term::IfThenElse(branches, _) => return check_conditions(branches.iter().map(|(condition, _)| condition)),
        Term::Call("test" | "match" | "capture" | "scan" | "splits", arguments) => {
            (arguments.first(), arguments.get(1))
        }
        Term::Call("split", arguments) if arguments.len() == 2 => (arguments.first(), arguments.get(1)),
        Term::Call("sub" | "gsub", arguments) => (arguments.first(), arguments.get(2)),
        _ => return Ok(()),
    };
    match (pattern.and_then(constant), flags.map_or(Some(String::new()), constant)) {
        (Some(pattern), Some(flags)) => regex::compile(&pattern, &flags).map(drop),
        _ => Ok(()),
    }
}

fn check_conditions<'t>(mut conditions: impl Iterator<Item = &'t Tree<'t>>) -> Result<(), String> {
    match conditions.any(is_assignment) {
        true => Err("a condition has `=`, which assigns and is always true; compare with `==`".to_owned()),
        false => Ok(()),
    }
}

pub(super) fn constant(term: &Tree<'_>) -> Option<String> {
    let Term::Str(None, parts) = term else { return None };
    let text = |part: &StrPart<&str, _>| match part {
        StrPart::Str(text) => Some((*text).to_owned()),
        StrPart::Char(character) => Some(character.to_string()),
        StrPart::Term(_) => None,
    };
    parts.iter().map(text).collect()
}

fn is_assignment(condition: &Term<&str>) -> bool {
    match condition {
        Term::BinOp(_, BinaryOp::Assign, _) => true,
        Term::BinOp(a, BinaryOp::And | BinaryOp::Or, b) => is_assignment(a) || is_assignment(b),
        Term::BinOp(_, BinaryOp::Pipe(_), last) => is_assignment(last),
        _ => false,
    }
}

fn children<'t, 's>(term: &'t mut Term<&'s str>) -> Vec<&'t mut Term<&'s str>> {
    match term {
        Term::Id | Term::Recurse | Term::Num(_) | Term::Break(_) | Term::Var(_) | Term::Arr(None) => Vec::new(),
        Term::Arr(Some(inner)) | Term::Neg(inner) | Term::Label(_, inner) => vec![inner],
        Term::BinOp(a, BinaryOp::Pipe(Some(pattern)), b) => keys(pattern).into_iter().chain([&mut **a, b]).collect(),
        Term::BinOp(a, _, b) => vec![a, b],
        Term::Call(_, arguments) => arguments.iter_mut().collect(),
        Term::Fold(_, values, pattern, arguments) => {
            arguments.iter_mut().chain([&mut **values]).chain(keys(pattern)).collect()
        }
        Term::TryCatch(body, catch) => catch.as_deref_mut().into_iter().chain([&mut **body]).collect(),
        Term::Def(definitions, body) => definitions.iter_mut().map(|def| &mut def.body).chain([&mut **body]).collect(),
        Term::Obj(members) => members.iter_mut().flat_map(|(key, value)| value.iter_mut().chain([key])).collect(),
        Term::IfThenElse(branches, otherwise) => branches
            .iter_mut()
            .flat_map(|(condition, then)| [condition, then])
            .chain(otherwise.as_deref_mut())
            .collect(),
        Term::Str(_, parts) => {
            parts.iter_mut().filter_map(|part| if let StrPart::Term(term) = part { Some(term) } else { None }).collect()
        }
        Term::Path(head, path) => {
            let indexes = path.0.iter_mut().flat_map(|(part, _)| match part {
                Part::Index(index) => [Some(index), None],
                Part::Range(from, to) => [from.as_mut(), to.as_mut()],
            });
            indexes.flatten().chain([&mut **head]).collect()
        }
    }
}

fn keys<'t, 's>(pattern: &'t mut Pattern<&'s str>) -> Vec<&'t mut Tree<'s>> {
    match pattern {
        Pattern::Var(_) => Vec::new(),
        Pattern::Arr(items) => items.iter_mut().flat_map(keys).collect(),
        Pattern::Obj(members) => {
            members.iter_mut().flat_map(|(key, inner)| keys(inner).into_iter().chain([key])).collect()
        }
    }
}
