//! Finds what a jq program reads and gives without running it, as far as its text shows that. Pure.

use jaq_core::load::lex::StrPart;
use jaq_core::load::parse::BinaryOp::{Alt, And, Cmp, Comma, Math, Or, Pipe};
use jaq_core::load::parse::Term;
use jaq_core::path::Part;
use serde::{Deserialize, Serialize};

use super::rewrite::children;

/// The members of an object that the program gives, each with its value if that is a constant text.
pub(crate) type Members = Vec<(String, Option<String>)>;

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Outline {
    /// Fields that are read from the program's input.
    pub(crate) inputs: Vec<String>,
    /// Objects that are written out in the program, have only constant keys, and become outputs as they are.
    pub(crate) outputs: Vec<Members>,
}

impl Outline {
    pub(crate) fn of(code: &str) -> Self {
        let mut outline = Self::default();
        if let Some(mut term) = jaq_core::load::parse(code, |parser| parser.term()) {
            outline.find_outputs(&term);
            outline.find_inputs(&mut term);
        }
        outline
    }

    fn find_outputs(&mut self, term: &Term<&str>) {
        match term {
            Term::Obj(members) => {
                let member = |(key, value): &(_, Option<_>)| Some((text(key)?, value.as_ref().and_then(text)));
                self.outputs.extend(members.iter().map(member).collect::<Option<Members>>());
            }
            Term::BinOp(a, Comma | Alt, b) => {
                [a, b].into_iter().for_each(|it| self.find_outputs(it));
            }
            Term::BinOp(_, Pipe(_), last) | Term::Def(_, last) => self.find_outputs(last),
            Term::IfThenElse(branches, otherwise) => {
                branches.iter().map(|(_, then)| then).chain(otherwise.as_deref()).for_each(|it| self.find_outputs(it));
            }
            _ => {}
        }
    }

    /// `term` gets the program's input.
    fn find_inputs(&mut self, term: &mut Term<&str>) {
        match term {
            Term::Path(head, path) if matches!(**head, Term::Id) => {
                if let Some((Part::Index(key), _)) = path.0.first() {
                    self.inputs.extend(text(key));
                }
            }
            Term::BinOp(first, Pipe(pattern), rest) => {
                self.find_inputs(first);
                if pattern.is_some() || matches!(**first, Term::Call("select", _)) {
                    self.find_inputs(rest);
                }
            }
            Term::BinOp(_, Comma | Alt | Or | And | Math(_) | Cmp(_), _)
            | Term::Call("select", _)
            | Term::Obj(_)
            | Term::Arr(_)
            | Term::Str(..)
            | Term::Neg(_)
            | Term::IfThenElse(..) => children(term).into_iter().for_each(|child| self.find_inputs(child)),
            _ => {}
        }
    }
}

fn text(term: &Term<&str>) -> Option<String> {
    let Term::Str(None, parts) = term else { return None };
    let [StrPart::Str(text)] = parts[..] else { return None };
    Some(text.to_owned())
}
