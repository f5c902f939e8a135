//! Finds a call of `reject` whose value is not used. It only builds a value, so the command would go on and be accepted. Pure.
//!
//! This looks at the syntax, and reports only calls that can have no effect. Others get a warning when they run in development.

use swc_common::{BytePos, GLOBALS, Globals, Mark};
use swc_ecma_ast::{
    ArrowExpr, ArrowFunctionBody, BinaryOp, CallExpr, Expr, ExprStmt, Function, Id, ImportSpecifier, Module,
    ModuleExportName, ReturnStmt, UnaryOp,
};
use swc_ecma_parser::{Parser, StringInput, Syntax, TsSyntax};
use swc_ecma_transforms_base::resolver;
use swc_ecma_visit::{Visit, VisitMutWith, VisitWith};

const UNUSED: &str =
    "the value of reject is not used, so the command would go on; write `return reject(…)` or `throw reject(…)`";
const IN_FOR_EACH: &str =
    "forEach ignores what its function returns, so the command would go on; write `throw reject(…)`, or use a for loop";

#[derive(Default)]
struct Search {
    /// The local names of `reject`, and of the whole module `"berth"`.
    names: Vec<Id>,
    namespaces: Vec<Id>,
    /// True directly inside a function that is passed to `forEach`.
    is_in_for_each: bool,
    found: Option<(usize, &'static str)>,
}

/// Returns the offset of the first such call in a module, and the message. The engine reports syntax errors.
pub(super) fn find_unused(source: &str, is_typed: bool) -> Option<(usize, &'static str)> {
    let module = parse(source, is_typed)?;
    let mut search = Search::in_module(&module);
    module.visit_with(&mut search);
    search.found
}

/// `None` after a syntax error.
pub(super) fn parse(source: &str, is_typed: bool) -> Option<Module> {
    // Position 0 means "none".
    let input = StringInput::new(source, BytePos(1), BytePos(1 + u32::try_from(source.len()).ok()?));
    let syntax = if is_typed { Syntax::Typescript(TsSyntax::default()) } else { Syntax::default() };
    let mut module = Parser::new(syntax, input, None).parse_module().ok()?;
    // This tells apart variables of the same name, such as the `reject` of a promise.
    GLOBALS.set(&Globals::new(), || module.visit_mut_with(&mut resolver(Mark::new(), Mark::new(), is_typed)));
    Some(module)
}

impl Search {
    fn in_module(module: &Module) -> Self {
        let mut search = Self::default();
        let imports = module.body.iter().filter_map(|item| item.as_module_decl()?.as_import());
        for specifier in imports.filter(|import| import.src.value == "berth").flat_map(|import| &import.specifiers) {
            match specifier {
                ImportSpecifier::Named(named) => {
                    let name = named.imported.as_ref().map(ModuleExportName::atom);
                    if name.map_or(named.local.sym == "reject", |name| *name == "reject") {
                        search.names.push(named.local.to_id());
                    }
                }
                ImportSpecifier::Namespace(all) => search.namespaces.push(all.local.to_id()),
                ImportSpecifier::Default(_) => {}
            }
        }
        search
    }

    fn is_reject(&self, callee: &Expr) -> bool {
        match callee.unwrap_parens() {
            Expr::Ident(name) => self.names.contains(&name.to_id()),
            Expr::Member(member) => {
                member.prop.is_ident_with("reject")
                    && member.obj.as_ident().is_some_and(|module| self.namespaces.contains(&module.to_id()))
            }
            _ => false,
        }
    }

    /// Looks at an expression whose value is thrown away.
    fn discard(&mut self, expression: &Expr, message: &'static str) {
        match expression.unwrap_parens() {
            Expr::Call(call) if call.callee.as_expr().is_some_and(|callee| self.is_reject(callee)) => {
                self.found.get_or_insert((call.span.lo.0 as usize - 1, message));
            }
            Expr::Bin(both)
                if matches!(both.op, BinaryOp::LogicalAnd | BinaryOp::LogicalOr | BinaryOp::NullishCoalescing) =>
            {
                self.discard(&both.right, message);
            }
            Expr::Cond(choice) => [&choice.cons, &choice.alt].into_iter().for_each(|part| self.discard(part, message)),
            Expr::Seq(sequence) => sequence.exprs.iter().for_each(|part| self.discard(part, message)),
            Expr::Unary(unary) if unary.op == UnaryOp::Void => self.discard(&unary.arg, message),
            _ => {}
        }
    }

    fn inside_function(&mut self, is_in_for_each: bool, visit: impl FnOnce(&mut Self)) {
        let outer = std::mem::replace(&mut self.is_in_for_each, is_in_for_each);
        visit(self);
        self.is_in_for_each = outer;
    }
}

impl Visit for Search {
    fn visit_expr_stmt(&mut self, statement: &ExprStmt) {
        self.discard(&statement.expr, UNUSED);
        statement.visit_children_with(self);
    }

    fn visit_return_stmt(&mut self, statement: &ReturnStmt) {
        if let Some(value) = statement.arg.as_ref().filter(|_| self.is_in_for_each) {
            self.discard(value, IN_FOR_EACH);
        }
        statement.visit_children_with(self);
    }

    fn visit_call_expr(&mut self, call: &CallExpr) {
        let method = call.callee.as_expr().and_then(|callee| callee.as_member());
        let callback = call.args.first().filter(|_| method.is_some_and(|method| method.prop.is_ident_with("forEach")));
        match callback.map(|callback| &*callback.expr) {
            Some(Expr::Arrow(arrow)) => {
                if let ArrowFunctionBody::Expr(value) = &*arrow.body {
                    self.discard(value, IN_FOR_EACH);
                }
                self.inside_function(true, |search| arrow.visit_children_with(search));
            }
            Some(Expr::Fn(named)) => self.inside_function(true, |search| named.function.visit_children_with(search)),
            _ => return call.visit_children_with(self),
        }
        call.callee.visit_with(self);
    }

    fn visit_arrow_expr(&mut self, arrow: &ArrowExpr) {
        self.inside_function(false, |search| arrow.visit_children_with(search));
    }

    fn visit_function(&mut self, function: &Function) {
        self.inside_function(false, |search| function.visit_children_with(search));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const IMPORTS: &str = "import { reject, reject as no } from 'berth'; import * as berth from 'berth';\n";

    fn found(body: &str) -> Option<String> {
        let source = format!("{IMPORTS}function decide(a) {{ {body} }}");
        find_unused(&source, true).map(|(offset, _)| source[offset..].split('(').next().unwrap().to_owned())
    }

    #[test]
    fn rejections_without_effect_are_found() {
        for (body, call) in [
            ("if (a) reject('x'); return {};", "reject"),
            ("const b: number = 1; reject<'x'>('x');", "reject<'x'>"),
            ("a && no('x');", "no"),
            ("a ? 1 : (void berth.reject('x'));", "berth.reject"),
            ("a.forEach((b) => { if (b) return reject('x'); });", "reject"),
            ("a.forEach((b) => b && no('x'));", "no"),
            ("a.forEach(function (b) { return reject('x'); });", "reject"),
        ] {
            assert_eq!(found(body).as_deref(), Some(call), "{body}");
        }
    }

    #[test]
    fn correct_programs_pass() {
        for body in [
            "if (a) return reject('x'); throw no('y');",
            "const problem = a ? reject('x') : null; return problem ?? {};",
            "a.push(reject('x'));",
            "new Promise((_, reject) => { reject('x'); });",
            "const reject = () => { throw 1; }; reject();",
            "a.reject('x');",
            "return a.map((b) => reject(b))[0];",
            "a.forEach((b) => { const check = () => { return reject(b); }; throw check(); });",
            "this is no JavaScript",
        ] {
            assert_eq!(found(body), None, "{body}");
        }
        assert_eq!(find_unused("import { reject } from './own.js'; reject('x');", false), None);
    }
}
