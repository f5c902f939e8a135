//! Finds what a jq program reads and gives without running it, as far as its text shows that. Pure.

use jaq_core::load::parse::BinaryOp::{Alt, Comma, Pipe};
use jaq_core::load::parse::Term;
use serde::{Deserialize, Serialize};

use super::inputs::Inputs;
use super::rewrite::constant;

/// The members of an object that the program gives, each with its value if that is a constant text.
pub(crate) type Members = Vec<(String, Option<String>)>;

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Outline {
    pub(crate) inputs: Inputs,
    /// Objects that are written out in the program, have only constant keys, and become outputs as they are.
    pub(crate) outputs: Vec<Members>,
}

impl Outline {
    pub(crate) fn of(code: &str) -> Self {
        let mut outline = Self::default();
        if let Some(term) = jaq_core::load::parse(code, |parser| parser.term()) {
            outline.find_outputs(&term);
            outline.inputs = Inputs::of(&term);
        }
        outline
    }

    fn find_outputs(&mut self, term: &Term<&str>) {
        match term {
            Term::Obj(members) => {
                let member = |(key, value): &(_, Option<_>)| Some((constant(key)?, value.as_ref().and_then(constant)));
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
}
