//! Questions about the syntax of a module that both the guards and the search for changes ask. Pure.

use std::collections::HashSet;

use swc_common::{Span, Spanned};
use swc_ecma_ast::{
    AssignPatProp, BindingIdent, CallExpr, Expr, Id, Ident, ImportSpecifier, MemberExpr, Module, ObjectLit, ParenExpr,
    Pat, Prop, PropName, TsAsExpr, TsNonNullExpr,
};
use swc_ecma_visit::{Visit, VisitWith};

/// The members of a kind that are functions, and those that are tables of functions.
const FUNCTIONS: [&str; 4] = ["due", "deletable", "expiresAt", "migrate"];
const TABLES: [&str; 2] = ["decide", "evolve"];

/// The variables and members that a pattern or an assignment writes to, but nothing in its defaults and keys.
#[derive(Default)]
pub(super) struct Targets {
    pub(super) variables: Vec<Ident>,
    pub(super) members: Vec<MemberExpr>,
}

/// The names under which a module has imported one export of "berth".
pub(super) struct Imported(HashSet<Id>);

impl Targets {
    pub(super) fn of(node: &impl VisitWith<Self>) -> Self {
        let mut targets = Self::default();
        node.visit_with(&mut targets);
        targets
    }

    /// For the operand of `++` or `delete`.
    pub(super) fn of_operand(operand: &Expr) -> Self {
        let mut targets = Self::default();
        targets.add(operand);
        targets
    }

    fn add(&mut self, target: &Expr) {
        match bare(target) {
            Expr::Ident(name) => self.variables.push(name.clone()),
            Expr::Member(member) => self.members.push(member.clone()),
            _ => {}
        }
    }
}

impl Visit for Targets {
    fn visit_binding_ident(&mut self, name: &BindingIdent) {
        self.variables.push(name.id.clone());
    }

    fn visit_assign_pat_prop(&mut self, member: &AssignPatProp) {
        self.variables.push(member.key.id.clone());
    }

    fn visit_member_expr(&mut self, member: &MemberExpr) {
        self.members.push(member.clone());
    }

    /// Removing the type from `(count as number) = 1` leaves these parentheses.
    fn visit_paren_expr(&mut self, inner: &ParenExpr) {
        self.add(&inner.expr);
    }

    fn visit_ts_as_expr(&mut self, inner: &TsAsExpr) {
        self.add(&inner.expr);
    }

    fn visit_ts_non_null_expr(&mut self, inner: &TsNonNullExpr) {
        self.add(&inner.expr);
    }

    fn visit_pat(&mut self, pattern: &Pat) {
        match pattern {
            Pat::Expr(target) => self.add(target),
            _ => pattern.visit_children_with(self),
        }
    }

    fn visit_expr(&mut self, _: &Expr) {}
}

impl Imported {
    pub(super) fn of(module: &Module, export: &str) -> Self {
        let imports = module.body.iter().filter_map(|item| item.as_module_decl()?.as_import());
        let specifiers = imports.filter(|import| import.src.value == "berth").flat_map(|import| &import.specifiers);
        let named = specifiers.filter_map(ImportSpecifier::as_named).filter(|named| match &named.imported {
            Some(imported) => *imported.atom() == export,
            None => named.local.sym == export,
        });
        Self(named.map(|named| named.local.to_id()).collect())
    }

    /// The first argument, if the call is one of this export.
    pub(super) fn argument<'a>(&self, call: &'a CallExpr) -> Option<&'a Expr> {
        let callee = call.callee.as_expr()?.as_ident()?;
        call.args.first().filter(|_| self.0.contains(&callee.to_id())).map(|argument| bare(&argument.expr))
    }
}

/// The members of a kind's definition that Berth calls, such as each one of `decide`.
pub(super) fn functions_of_kind(definition: &Expr) -> Vec<&Prop> {
    let mut functions = Vec::new();
    for member in definition.as_object().into_iter().flat_map(members) {
        match (name_of(member), value_of(member)) {
            (Some(name), Some(Expr::Object(table))) if TABLES.contains(&name) => functions.extend(members(table)),
            (Some(name), _) if TABLES.contains(&name) || FUNCTIONS.contains(&name) => functions.push(member),
            _ => {}
        }
    }
    functions
}

/// The span of the function that a member defines on the spot.
pub(super) fn function_in(member: &Prop) -> Option<Span> {
    match member {
        Prop::Method(method) => Some(method.function.span),
        _ => function_of(value_of(member)?),
    }
}

pub(super) fn function_of(expression: &Expr) -> Option<Span> {
    match bare(expression) {
        Expr::Arrow(arrow) => Some(arrow.span),
        Expr::Fn(named) => Some(named.function.span()),
        _ => None,
    }
}

pub(super) fn members(object: &ObjectLit) -> impl Iterator<Item = &Prop> {
    object.props.iter().filter_map(|member| member.as_prop().map(|member| &**member))
}

pub(super) fn name_of(member: &Prop) -> Option<&str> {
    let key = match member {
        Prop::Shorthand(name) => return Some(&name.sym),
        Prop::KeyValue(pair) => &pair.key,
        Prop::Method(method) => &method.key,
        _ => return None,
    };
    match key {
        PropName::Ident(name) => Some(&name.sym),
        PropName::Str(text) => text.value.as_str(),
        _ => None,
    }
}

pub(super) fn value_of(member: &Prop) -> Option<&Expr> {
    member.as_key_value().map(|pair| bare(&pair.value))
}

/// An expression without the parentheses and types around it.
pub(super) fn bare(expression: &Expr) -> &Expr {
    match expression {
        Expr::Paren(inner) => bare(&inner.expr),
        Expr::TsAs(inner) => bare(&inner.expr),
        Expr::TsConstAssertion(inner) => bare(&inner.expr),
        Expr::TsNonNull(inner) => bare(&inner.expr),
        Expr::TsSatisfies(inner) => bare(&inner.expr),
        _ => expression,
    }
}

pub(super) fn start(span: Span) -> usize {
    span.lo.0.saturating_sub(1) as usize
}

pub(super) fn end(span: Span) -> usize {
    span.hi.0.saturating_sub(1) as usize
}
