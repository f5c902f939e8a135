//! Finds the fields that a jq program reads from its input, without running it. It follows the input through pipes, variables
//! and functions, and gives up wherever it cannot tell what a value is. So it may miss a field, but it names none that the program
//! reads from another value. Pure.

use std::collections::BTreeSet;

use jaq_core::load::lex::StrPart;
use jaq_core::load::parse::{BinaryOp, Def, Pattern, Term};
use jaq_core::ops::Math;
use jaq_core::path::{Opt, Part};
use serde::{Deserialize, Serialize};

use super::rewrite::constant;

type Tree<'s> = Term<&'s str>;

/// The built-in functions that give their own input to all of their arguments.
const TRANSPARENT: [&str; 11] =
    ["IN", "add", "error", "first", "isempty", "last", "limit", "pick", "pow", "range", "select"];
/// Bounds the analysis, because a few functions that call each other have very many ways to do so.
const CALLS_MAX: usize = 1000;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Inputs {
    /// All fields that the program reads or tests for.
    pub(crate) fields: BTreeSet<String>,
    /// The input needs at least one field of each of these lists. There are several in `.a // .b`.
    pub(crate) needs: BTreeSet<Vec<String>>,
}

/// What a term gets or gives.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Value {
    /// The program's input, possibly with changed fields.
    Input,
    Other,
}

/// A name in scope.
#[derive(Clone, Copy)]
enum Binding<'t, 's> {
    Variable(&'s str, Value),
    Function(&'t Def<&'s str, Tree<'s>>),
    /// A function that is not followed: an argument, or one that calls itself.
    Opaque(&'s str),
}

#[derive(Default)]
struct Walk<'t, 's> {
    inputs: Inputs,
    /// The fields whose absence the program handles.
    optional: BTreeSet<String>,
    /// The fields that the program has set itself.
    assigned: BTreeSet<String>,
    /// The fields that the terms on the left of the enclosing `//` have read.
    alternatives: Vec<String>,
    scope: Vec<Binding<'t, 's>>,
    calls: usize,
}

impl Inputs {
    pub(super) fn of(program: &Tree<'_>) -> Self {
        let mut walk = Walk::default();
        walk.term(program, Value::Input);
        walk.inputs
    }
}

impl<'t, 's> Walk<'t, 's> {
    fn term(&mut self, term: &'t Tree<'s>, input: Value) -> Value {
        let depth = self.scope.len();
        let output = match term {
            Term::Id => input,
            Term::Var(name) => self.variable(name),
            Term::Path(head, path) => self.path(head, &path.0, input),
            Term::BinOp(left, operator, right) => self.binary(left, operator, right, input),
            Term::Call(name, arguments) => self.call(name, arguments, input),
            Term::Def(definitions, body) => {
                self.scope.extend(definitions.iter().map(Binding::Function));
                self.term(body, input)
            }
            Term::Label(_, body) => self.term(body, input),
            Term::IfThenElse(branches, otherwise) => {
                let mut output = input;
                for (condition, then) in branches {
                    self.term(condition, input);
                    output = output.or(self.term(then, input));
                }
                otherwise.as_ref().map_or(output, |otherwise| output.or(self.term(otherwise, input)))
            }
            _ => {
                self.construction(term, input);
                Value::Other
            }
        };
        self.scope.truncate(depth);
        output
    }

    /// Walks a term that makes a new value.
    fn construction(&mut self, term: &'t Tree<'s>, input: Value) {
        match term {
            Term::Arr(Some(inner)) | Term::Neg(inner) => _ = self.term(inner, input),
            Term::Str(_, parts) => {
                for part in parts {
                    if let StrPart::Term(inner) = part {
                        self.term(inner, input);
                    }
                }
            }
            Term::Obj(members) => {
                for (key, value) in members {
                    self.term(key, input);
                    match value {
                        Some(value) => _ = self.term(value, input),
                        None => self.read(key, input),
                    }
                }
            }
            Term::TryCatch(body, catch) => {
                self.allow_absence(body, input);
                self.term(body, input);
                if let Some(catch) = catch {
                    self.term(catch, Value::Other);
                }
            }
            Term::Fold(_, values, pattern, arguments) => {
                let item = self.term(values, input);
                let Some((initial, updates)) = arguments.split_first() else { return };
                self.term(initial, input);
                self.bind(pattern, item);
                for update in updates {
                    self.term(update, Value::Other);
                }
            }
            _ => {}
        }
    }

    fn path(&mut self, head: &'t Tree<'s>, parts: &'t [(Part<Tree<'s>>, Opt)], input: Value) -> Value {
        let whole = self.term(head, input);
        if let (Some((Part::Index(key), optional)), Value::Input) = (parts.first(), whole) {
            self.optional.extend(constant(key).filter(|_| matches!(optional, Opt::Optional)));
            self.read(key, whole);
        }
        for (part, _) in parts {
            if let Part::Index(index) = part {
                self.term(index, input);
            }
        }
        Value::Other
    }

    fn binary(
        &mut self,
        left: &'t Tree<'s>,
        operator: &'t BinaryOp<&'s str>,
        right: &'t Tree<'s>,
        input: Value,
    ) -> Value {
        match operator {
            BinaryOp::Pipe(None) => {
                let middle = self.term(left, input);
                self.term(right, middle)
            }
            BinaryOp::Pipe(Some(pattern)) => {
                let value = self.term(left, input);
                self.bind(pattern, value);
                self.term(right, input)
            }
            BinaryOp::Alt => self.alternative(left, right, input),
            BinaryOp::Assign | BinaryOp::UpdateAlt => {
                self.term(right, input);
                let Some(field) = self.first_field(left, input) else { return Value::Other };
                // `//=` keeps the value that the input has.
                self.inputs.fields.extend(matches!(operator, BinaryOp::UpdateAlt).then(|| field.clone()));
                self.assigned.insert(field);
                input
            }
            BinaryOp::Update | BinaryOp::UpdateMath(_) => {
                let old = self.term(left, input);
                self.term(right, if matches!(operator, BinaryOp::Update) { old } else { input });
                self.first_field(left, input).map_or(Value::Other, |_| input)
            }
            _ => {
                let first = self.term(left, input);
                let second = self.term(right, input);
                match (operator, right) {
                    (BinaryOp::Comma, _) => first.or(second),
                    (BinaryOp::Math(Math::Add), Term::Obj(members)) if first == Value::Input => {
                        let added: Option<Vec<String>> = members.iter().map(|(key, _)| constant(key)).collect();
                        self.assigned.extend(added.iter().flatten().cloned());
                        added.map_or(Value::Other, |_| first)
                    }
                    _ => Value::Other,
                }
            }
        }
    }

    /// In `.a // .b`, the input may lack `a`, and needs `b` only then.
    fn alternative(&mut self, left: &'t Tree<'s>, right: &'t Tree<'s>, input: Value) -> Value {
        let depth = self.alternatives.len();
        self.gather_alternatives(left, input);
        self.term(right, input);
        self.alternatives.truncate(depth);
        Value::Other
    }

    fn gather_alternatives(&mut self, term: &'t Tree<'s>, input: Value) {
        if let Term::BinOp(left, BinaryOp::Alt, right) = term {
            self.gather_alternatives(left, input);
            return self.gather_alternatives(right, input);
        }
        let field = self.allow_absence(term, input);
        self.term(term, input);
        self.alternatives.extend(field);
    }

    fn call(&mut self, name: &str, arguments: &'t [Tree<'s>], input: Value) -> Value {
        let is_called = |binding: &Binding<'_, '_>| match binding {
            Binding::Function(function) => function.name == name && function.args.len() == arguments.len(),
            Binding::Opaque(opaque) => *opaque == name,
            Binding::Variable(variable, _) => variable.strip_prefix('$') == Some(name),
        };
        if let Some(place) = self.scope.iter().rposition(is_called) {
            return self.follow(place, arguments, input);
        }

        if let ("has", [key], Value::Input) = (name, arguments, input) {
            self.optional.extend(constant(key));
            self.read(key, input);
        }
        let given = if TRANSPARENT.contains(&name) { input } else { Value::Other };
        for argument in arguments {
            self.term(argument, given);
        }
        if matches!(name, "select" | "del" | "map_values" | "empty" | "error") { input } else { Value::Other }
    }

    /// Walks the body of the function at this place in the scope, which sees only the names before it.
    fn follow(&mut self, place: usize, arguments: &'t [Tree<'s>], input: Value) -> Value {
        let Binding::Function(function) = self.scope[place] else { return Value::Other };
        self.calls += 1;
        if self.calls > CALLS_MAX {
            return Value::Other;
        }

        let mut inner = self.scope[..place].to_vec();
        inner.push(Binding::Opaque(function.name));
        for (name, argument) in function.args.iter().zip(arguments) {
            let is_value = name.starts_with('$');
            let value = self.term(argument, if is_value { input } else { Value::Other });
            inner.push(if is_value { Binding::Variable(name, value) } else { Binding::Opaque(name) });
        }

        let outer = std::mem::replace(&mut self.scope, inner);
        let output = self.term(&function.body, input);
        self.scope = outer;
        output
    }

    fn bind(&mut self, pattern: &'t Pattern<&'s str>, value: Value) {
        match pattern {
            Pattern::Var(name) => self.scope.push(Binding::Variable(name, value)),
            Pattern::Arr(items) => items.iter().for_each(|item| self.bind(item, Value::Other)),
            Pattern::Obj(members) => {
                for (key, inner) in members {
                    self.read(key, value);
                    self.bind(inner, Value::Other);
                }
            }
        }
    }

    fn variable(&self, name: &str) -> Value {
        let value_of = |binding: &Binding<'_, '_>| match binding {
            Binding::Variable(bound, value) if *bound == name => Some(*value),
            _ => None,
        };
        self.scope.iter().rev().find_map(value_of).unwrap_or(Value::Other)
    }

    fn read(&mut self, key: &Tree<'_>, from: Value) {
        let Some(field) = constant(key).filter(|field| from == Value::Input && !self.assigned.contains(field)) else {
            return;
        };
        if !self.optional.contains(&field) {
            self.inputs.needs.insert(self.alternatives.iter().chain([&field]).cloned().collect());
        }
        self.inputs.fields.insert(field);
    }

    /// Notes that the input may lack the field with which `term` begins, and returns that.
    fn allow_absence(&mut self, term: &Tree<'_>, input: Value) -> Option<String> {
        let field = self.first_field(term, input)?;
        self.optional.insert(field.clone());
        Some(field)
    }

    /// The field of the input with which a path such as `.a.b` begins.
    fn first_field(&self, term: &Tree<'_>, input: Value) -> Option<String> {
        let Term::Path(head, path) = term else { return None };
        let (Part::Index(key), _) = path.0.first()? else { return None };
        let whole = match &**head {
            Term::Id => input,
            Term::Var(name) => self.variable(name),
            _ => Value::Other,
        };
        constant(key).filter(|_| whole == Value::Input)
    }
}

impl Value {
    /// The value of a term that gives either of these.
    fn or(self, other: Self) -> Self {
        if self == other { self } else { Self::Other }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_fields_of_the_input_count() {
        for (code, needs, fields) in [
            (r#"{id, "a b", body: {city: .["Stadt"].name, at: "\(.day)"}}"#, "Stadt,a b,day,id", "Stadt,a b,day,id"),
            ("select(.a) | .b | .c", "a,b", "a,b"),
            (". as $row | .a | split(\";\")[] | {x, y: $row.b}", "a,b", "a,b"),
            (". as $row | .a as $row | $row.b", "a", "a"),
            (". as {$a, b: {$c}} | reduce .d[] as $x (.e; .f)", "a,b,d,e", "a,b,d,e"),
            ("def f: .a; def g($x): $x.b, .c; {p: f, q: (.d | g(.e))}", "a,d", "a,d"),
            ("def f(g): .a | g; def h: h; f(.b), h", "a", "a"),
            (".a |= tonumber | .b = .c | . + {d: 1} | [.b, .d, .e]", "a,c,e", "a,c,e"),
            ("if .a then . else del(.b) end | .c", "a,c", "a,c"),
            ("if .a then .b else . end | .c", "a,b", "a,b"),
            ("with_entries(.key |= ascii_downcase) | .a", "", ""),
            (r#".a //= 1 | [.a, .b?, (.c)?, .d // "", if has("e") then .e end]"#, "", "a,b,c,d,e"),
            (".a // .b // .c", "a|b|c", "a,b,c"),
            (r#"(.a | select(. != "")) // null, try (.b | tonumber) catch .c"#, "a,b", "a,b"),
        ] {
            let inputs = Inputs::of(&jaq_core::load::parse(code, |parser| parser.term()).unwrap());
            let needed: Vec<_> = inputs.needs.iter().map(|choices| choices.join("|")).collect();
            assert_eq!(needed.join(","), needs, "{code}");
            assert_eq!(Vec::from_iter(inputs.fields).join(","), fields, "{code}");
        }
    }
}
