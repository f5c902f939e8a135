//! Collects the places of a module that may need a guard, and writes those that do. Pure.
//!
//! A variable may be declared below its use, so nothing is decided until the whole module has been visited. Until then, each place
//! has a [`Piece`]. The pieces are noted in the order of the visit, which keeps brackets at the same offset properly nested.

use std::collections::{HashMap, HashSet};

use swc_ecma_ast::{Id, Ident};

use super::super::insertions::Insertions;

const IN_PARAMETERS: &str = "a function in a default value assigns to a parameter, which Berth cannot guard; define that \
    function in the body";

/// The index of the module's own scope.
pub(super) const MODULE: usize = 0;

#[derive(Default)]
pub(super) struct Plan {
    scopes: Vec<Scope>,
    /// The scope of each of the user's own variables.
    declared: HashMap<Id, usize>,
    /// Each variable that is named, with the scope of the function that names it.
    named: HashSet<(Id, usize)>,
    assignments: Vec<Assignment>,
    pieces: Vec<(usize, Piece)>,
}

pub(super) struct Scope {
    pub(super) form: Form,
    /// The scope of the innermost function, which may be this one.
    pub(super) function: usize,
    /// The number of functions around it.
    pub(super) depth: usize,
    /// The offset of its body.
    pub(super) body: usize,
    /// False within a function of a kind, which runs only after the modules have loaded.
    pub(super) may_last: bool,
    /// Expressions for the values that it holds.
    pub(super) held: Vec<String>,
}

/// The body of a scope, which decides how a statement can be put before it.
#[derive(Clone, Copy)]
pub(super) enum Form {
    Statements,
    /// The one statement of a loop.
    Statement,
    /// The one expression of an arrow function.
    Expression,
    /// The values of a class's fields.
    Fields,
    StaticFields,
}

pub(super) struct Assignment {
    pub(super) variables: Vec<Ident>,
    /// The scope of the function that it is in.
    pub(super) function: usize,
    pub(super) offset: usize,
    /// A parenthesis there would continue a line that ends without a semicolon.
    pub(super) begins_statement: bool,
}

pub(super) enum Piece {
    Text(String),
    ScopeStart(usize),
    ScopeEnd(usize),
    AssignmentStart(usize),
    AssignmentEnd(usize),
    /// Becomes a semicolon after another text, because the next line might otherwise continue that.
    StatementEnd,
}

impl Plan {
    /// Returns its index.
    pub(super) fn add_scope(&mut self, scope: impl FnOnce(usize) -> Scope) -> usize {
        self.scopes.push(scope(self.scopes.len()));
        self.scopes.len() - 1
    }

    pub(super) fn scope(&self, index: usize) -> &Scope {
        &self.scopes[index]
    }

    /// Returns its index.
    pub(super) fn add_assignment(&mut self, assignment: Assignment) -> usize {
        self.assignments.push(assignment);
        self.assignments.len() - 1
    }

    pub(super) fn put(&mut self, offset: usize, piece: Piece) {
        self.pieces.push((offset, piece));
    }

    pub(super) fn declare(&mut self, name: &Ident, scope: usize) {
        self.declared.insert(name.to_id(), scope);
        // Other modules may import it.
        if scope == MODULE {
            self.hold(scope, &name.sym);
        }
    }

    pub(super) fn name(&mut self, name: &Ident, function: usize) {
        self.named.insert((name.to_id(), function));
    }

    pub(super) fn hold(&mut self, scope: usize, value: &str) {
        self.scopes[scope].held.push(value.to_owned());
    }

    /// The error is an offset and a message.
    pub(super) fn finish(mut self) -> Result<Insertions, (usize, String)> {
        for (name, function) in std::mem::take(&mut self.named) {
            if let Some(scope) = self.captured(&name, function) {
                self.hold(scope, &name.0);
            }
        }
        for scope in &mut self.scopes {
            // The same files must always make the same deployment.
            scope.held.sort();
            scope.held.dedup();
        }

        let mut flagged = HashSet::new();
        let checks = self.assignments.iter().map(|assignment| self.checks(assignment, &mut flagged));
        let checks: Vec<String> = checks.collect::<Result<_, _>>()?;
        let prologues: Vec<String> =
            self.scopes.iter().enumerate().map(|(index, scope)| scope.prologue(flagged.contains(&index))).collect();

        self.pieces.sort_by_key(|(offset, _)| *offset);
        let mut texts: Vec<(usize, String)> = Vec::new();
        for (offset, piece) in self.pieces {
            let text = match piece {
                Piece::Text(text) => text,
                Piece::ScopeStart(index) if !prologues[index].is_empty() => {
                    self.scopes[index].form.opening(&prologues[index])
                }
                Piece::ScopeEnd(index) if !prologues[index].is_empty() => "}".to_owned(),
                Piece::AssignmentStart(index) if !checks[index].is_empty() => {
                    let lead = if self.assignments[index].begins_statement { " 0," } else { "" };
                    format!("{lead}({}", checks[index])
                }
                Piece::AssignmentEnd(index) if !checks[index].is_empty() => ")".to_owned(),
                Piece::StatementEnd if texts.last().is_some_and(|(last, _)| *last == offset) => ";".to_owned(),
                _ => continue,
            };
            texts.push((offset, text));
        }
        Ok(Insertions::new(texts))
    }

    /// The scope of a variable, if it may last, and belongs to another function than this one.
    fn captured(&self, name: &Id, function: usize) -> Option<usize> {
        let index = *self.declared.get(name)?;
        (self.scopes[index].may_last && self.scopes[index].function != function).then_some(index)
    }

    /// The expressions that precede an assignment, each with a comma. Adds the functions whose flags they read to `flagged`.
    fn checks(&self, assignment: &Assignment, flagged: &mut HashSet<usize>) -> Result<String, (usize, String)> {
        let mut checks = String::new();
        for name in &assignment.variables {
            let Some(scope) = self.captured(&name.to_id(), assignment.function) else { continue };
            let function = self.scopes[scope].function;
            if function != MODULE {
                if assignment.offset < self.scopes[function].body {
                    return Err((assignment.offset, IN_PARAMETERS.to_owned()));
                }
                flagged.insert(function);
                checks.extend([&self.scopes[function].flag(), "&&"]);
            }
            checks.extend(["berth$changing(\"", &name.sym, "\"),"]);
        }
        Ok(checks)
    }
}

impl Scope {
    /// The constant that is true in a call of this function that began while the modules loaded.
    fn flag(&self) -> String {
        format!("berth$lasts{}", self.depth)
    }

    /// The statements that begin it.
    fn prologue(&self, has_flag: bool) -> String {
        let mut prologue = String::new();
        if has_flag {
            prologue.extend(["const ", &self.flag(), "=!berth$loaded;"]);
        }
        if self.may_last && !self.held.is_empty() {
            prologue += "berth$loaded||berth$hold([";
            prologue.extend(self.held.iter().flat_map(|value| ["()=>", value, ","]));
            prologue += "]);";
        }
        prologue
    }
}

impl Form {
    fn opening(self, prologue: &str) -> String {
        match self {
            Self::Statements => prologue.to_owned(),
            Self::Statement => format!("{{{prologue}"),
            Self::Expression => format!("{{{prologue}return "),
            Self::Fields => format!(";#berth$held={prologue}"),
            Self::StaticFields => format!(";static{{{prologue}}}"),
        }
    }
}
