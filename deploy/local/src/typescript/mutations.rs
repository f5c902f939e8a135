//! Finds the statements with which a command would change what a module holds, so that `berth check` can name them before a command
//! fails. Pure.
//!
//! The guards decide at run time. This search reads only the syntax, and reports only what they would refuse: an assignment to a
//! lasting variable, or a change of an object whose literal it can see. A function may also run while the modules load, so it counts
//! only if a function of a kind names it, directly or through others.

use std::collections::{HashMap, HashSet};

use swc_common::{Span, Spanned};
use swc_ecma_ast::{
    ArrowExpr, AssignExpr, CallExpr, Decl, Expr, Function, Id, Ident, ImportSpecifier, Lit, MemberExpr, Module,
    ModuleDecl, ModuleItem, Stmt, UnaryExpr, UnaryOp, UpdateExpr, VarDeclarator,
};
use swc_ecma_visit::{Visit, VisitWith};

use super::syntax::{
    Imported, Targets, bare, function_in, function_of, functions_of_kind, members, name_of, start, value_of,
};

const ARRAY_METHODS: [&str; 9] = ["push", "pop", "shift", "unshift", "splice", "sort", "reverse", "fill", "copyWithin"];

/// A variable, with the index of its module.
type Name = (usize, Id);

pub(super) struct Mutation {
    /// The index of the module.
    pub(super) module: usize,
    pub(super) offset: usize,
    pub(super) variable: String,
}

/// A piece of code that commands may reach.
#[derive(Clone, PartialEq, Eq, Hash)]
enum Code {
    /// The functions of all kinds.
    Kinds,
    /// The functions that a variable of the top level has.
    Of(Name),
    /// The closures that such a function returns.
    ReturnedBy(Name),
}

/// A statement that changes a variable, or the object at the end of a path from it.
struct Site {
    code: Code,
    variable: Name,
    path: Vec<String>,
    action: Action,
    offset: usize,
}

enum Action {
    Assign,
    SetMember,
    Call(String),
}

/// All that the modules declare and do.
#[derive(Default)]
struct Project<'a> {
    /// The variables of the top level, with their initial values.
    lasting: HashMap<Name, Option<&'a Expr>>,
    /// Those of a function that returns closures, which last only for these closures.
    enclosed: HashMap<(Name, Code), Option<&'a Expr>>,
    exports: HashMap<String, Vec<Name>>,
    /// The export that each imported variable names.
    imports: HashMap<Name, String>,
    caches: Vec<Name>,
    /// The first code leads to the second.
    references: Vec<(Code, Code)>,
    sites: Vec<Site>,
}

struct Search<'a, 'p> {
    project: &'p mut Project<'a>,
    module: usize,
    kind: Imported,
    cache: Imported,
    /// The functions whose code has a name.
    functions: HashMap<Span, Code>,
    /// `None` outside those.
    code: Option<Code>,
}

/// In the order of the modules and their offsets.
pub(super) fn find(modules: &[Module]) -> Vec<Mutation> {
    let mut project = Project::default();
    for (index, module) in modules.iter().enumerate() {
        let mut search = Search {
            project: &mut project,
            module: index,
            kind: Imported::of(module, "kind"),
            cache: Imported::of(module, "cache"),
            functions: HashMap::new(),
            code: None,
        };
        module.body.iter().for_each(|item| search.declare(item));
        module.visit_with(&mut search);
    }

    let reached = project.reached();
    let sites = project.sites.iter().filter(|site| reached.contains(&site.code) && project.is_refused(site));
    let mutation = |Site { variable: (module, name), offset, .. }: &Site| Mutation {
        module: *module,
        offset: *offset,
        variable: name.0.to_string(),
    };
    let mut mutations: Vec<_> = sites.map(mutation).collect();
    mutations.sort_by_key(|mutation| (mutation.module, mutation.offset));
    mutations
}

impl Project<'_> {
    /// The variable that an import stands for, if only one module exports that name.
    fn resolved(&self, name: &Name) -> Name {
        match self.imports.get(name).and_then(|export| self.exports.get(export)).map(Vec::as_slice) {
            Some([only]) => only.clone(),
            _ => name.clone(),
        }
    }

    fn reached(&self) -> HashSet<Code> {
        let mut targets = HashMap::<&Code, Vec<&Code>>::new();
        for (from, to) in &self.references {
            targets.entry(from).or_default().push(to);
        }

        let mut reached = HashSet::from([Code::Kinds]);
        let mut unread = vec![Code::Kinds];
        while let Some(code) = unread.pop() {
            for target in targets.get(&code).into_iter().flatten() {
                let target = match target {
                    Code::Kinds => continue,
                    Code::Of(name) => Code::Of(self.resolved(name)),
                    Code::ReturnedBy(name) => Code::ReturnedBy(self.resolved(name)),
                };
                if reached.insert(target.clone()) {
                    unread.push(target);
                }
            }
        }
        reached
    }

    fn is_refused(&self, Site { code, variable, path, action, .. }: &Site) -> bool {
        let variable = self.resolved(variable);
        let is_cache = self.caches.iter().any(|cache| self.resolved(cache) == variable);
        let Some(initial) = self.lasting.get(&variable).or(self.enclosed.get(&(variable.clone(), code.clone()))) else {
            return false;
        };

        let mut object = initial.filter(|_| !is_cache);
        for key in path {
            let mut all = object.and_then(Expr::as_object).into_iter().flat_map(members);
            object = all.find(|member| name_of(member) == Some(key)).and_then(value_of);
        }
        match action {
            Action::Assign => true,
            Action::SetMember => object.is_some_and(|object| object.is_object() || object.is_array()),
            Action::Call(method) => object.is_some_and(|object| changes(object, method)),
        }
    }
}

/// True if this method changes the object that an expression makes.
fn changes(object: &Expr, method: &str) -> bool {
    match object {
        Expr::Array(_) => ARRAY_METHODS.contains(&method),
        Expr::Lit(Lit::Regex(pattern)) => pattern.flags.contains(['g', 'y']) && ["test", "exec"].contains(&method),
        Expr::New(new) => match new.callee.as_ident().map(|class| &*class.sym) {
            Some("Map" | "WeakMap" | "Set" | "WeakSet") => ["set", "add", "delete", "clear"].contains(&method),
            Some("Date") => method.starts_with("set"),
            _ => false,
        },
        _ => false,
    }
}

impl<'a> Search<'a, '_> {
    fn name(&self, name: &Ident) -> Name {
        (self.module, name.to_id())
    }

    fn declare(&mut self, item: &'a ModuleItem) {
        let declaration = match item {
            ModuleItem::Stmt(Stmt::Decl(declaration)) => declaration,
            ModuleItem::ModuleDecl(ModuleDecl::ExportDecl(export)) => &export.decl,
            ModuleItem::ModuleDecl(ModuleDecl::Import(import)) if import.src.value.starts_with(".") => {
                for named in import.specifiers.iter().filter_map(ImportSpecifier::as_named) {
                    let export =
                        named.imported.as_ref().map_or(named.local.sym.to_string(), |it| it.atom().to_string());
                    self.project.imports.insert(self.name(&named.local), export);
                }
                return;
            }
            _ => return,
        };

        let mut names = Vec::new();
        if let Decl::Fn(named) = declaration {
            let name = self.name(&named.ident);
            self.functions.insert(named.function.span, Code::Of(name.clone()));
            self.declare_closures(&name, named.function.body.as_ref().map_or(&[], |body| &body.stmts));
            names.push(name);
        }
        for (name, value) in variables(declaration) {
            let name = self.name(name);
            self.project.lasting.insert(name.clone(), value);
            value.into_iter().for_each(|value| self.declare_value(&name, value));
            names.push(name);
        }
        for name in names.into_iter().filter(|_| item.is_module_decl()) {
            self.project.exports.entry(name.1.0.to_string()).or_default().push(name);
        }
    }

    fn declare_value(&mut self, name: &Name, value: &'a Expr) {
        let code = Code::Of(name.clone());
        self.functions.extend(function_of(value).map(|span| (span, code.clone())));

        let callee = value.as_call().and_then(|call| call.callee.as_expr()).map(|callee| bare(callee));
        match callee {
            Some(Expr::Ident(factory)) => self.project.references.push((code, Code::ReturnedBy(self.name(factory)))),
            Some(factory) => {
                self.declare_closures(name, body_of(factory));
                self.project.references.push((code, Code::ReturnedBy(name.clone())));
            }
            None => self.declare_closures(name, body_of(value)),
        }
    }

    /// Notes the closures that a function with this body returns, and the variables that those can see.
    fn declare_closures(&mut self, function: &Name, body: &'a [Stmt]) {
        let code = Code::ReturnedBy(function.clone());
        let results = body.iter().filter_map(|statement| statement.as_return_stmt()?.arg.as_deref());
        self.functions.extend(results.filter_map(function_of).map(|span| (span, code.clone())));

        for (name, value) in body.iter().filter_map(Stmt::as_decl).flat_map(variables) {
            self.project.enclosed.insert((self.name(name), code.clone()), value);
        }
    }

    fn in_function(&mut self, span: Span, visit: impl FnOnce(&mut Self)) {
        let outer = self.code.clone();
        if let Some(code) = self.functions.get(&span) {
            self.code = Some(code.clone());
        }
        visit(self);
        self.code = outer;
    }

    fn note(&mut self, object: &Expr, action: Action, span: Span) {
        let mut path = Vec::new();
        let mut root = bare(object);
        while let Expr::Member(MemberExpr { obj, prop, .. }) = root {
            let Some(key) = prop.as_ident() else { return };
            path.insert(0, key.sym.to_string());
            root = bare(obj);
        }

        if let (Some(code), Expr::Ident(variable)) = (self.code.clone(), root) {
            let variable = self.name(variable);
            self.project.sites.push(Site { code, variable, path, action, offset: start(span) });
        }
    }

    fn assign(&mut self, Targets { variables, members }: Targets, span: Span) {
        variables.into_iter().for_each(|variable| self.note(&Expr::Ident(variable), Action::Assign, span));
        members.iter().for_each(|member| self.note(&member.obj, Action::SetMember, span));
    }
}

impl Visit for Search<'_, '_> {
    fn visit_function(&mut self, function: &Function) {
        self.in_function(function.span, |search| function.visit_children_with(search));
    }

    fn visit_arrow_expr(&mut self, arrow: &ArrowExpr) {
        self.in_function(arrow.span, |search| arrow.visit_children_with(search));
    }

    fn visit_ident(&mut self, name: &Ident) {
        if let Some(code) = self.code.clone() {
            self.project.references.push((code, Code::Of(self.name(name))));
        }
    }

    fn visit_assign_expr(&mut self, assignment: &AssignExpr) {
        self.assign(Targets::of(&assignment.left), assignment.span);
        assignment.visit_children_with(self);
    }

    fn visit_update_expr(&mut self, update: &UpdateExpr) {
        self.assign(Targets::of_operand(&update.arg), update.span);
        update.visit_children_with(self);
    }

    fn visit_unary_expr(&mut self, unary: &UnaryExpr) {
        if unary.op == UnaryOp::Delete {
            self.assign(Targets::of_operand(&unary.arg), unary.span);
        }
        unary.visit_children_with(self);
    }

    fn visit_call_expr(&mut self, call: &CallExpr) {
        for member in self.kind.argument(call).into_iter().flat_map(functions_of_kind) {
            self.functions.extend(function_in(member).map(|span| (span, Code::Kinds)));
            let named = member.as_shorthand().or_else(|| value_of(member)?.as_ident());
            self.project.references.extend(named.map(|name| (Code::Kinds, Code::Of((self.module, name.to_id())))));
        }
        if let Some(Expr::Ident(name)) = self.cache.argument(call) {
            self.project.caches.push(self.name(name));
        }

        let callee = call.callee.as_expr().and_then(|callee| callee.as_member());
        if let Some((object, method)) = callee.and_then(|callee| Some((&callee.obj, callee.prop.as_ident()?))) {
            match call.args.first().filter(|_| object.is_ident_ref_to("Object") && method.sym == "assign") {
                Some(target) if target.spread.is_none() => self.note(&target.expr, Action::SetMember, call.span()),
                _ => self.note(object, Action::Call(method.sym.to_string()), call.span()),
            }
        }
        call.visit_children_with(self);
    }
}

/// The plain variables of a declaration, with their initial values.
fn variables(declaration: &Decl) -> impl Iterator<Item = (&Ident, Option<&Expr>)> {
    let declarators = declaration.as_var().into_iter().flat_map(|variables| &variables.decls);
    declarators.filter_map(|VarDeclarator { name, init, .. }| Some((&name.as_ident()?.id, init.as_deref().map(bare))))
}

/// The statements of a function, or none.
fn body_of(function: &Expr) -> &[Stmt] {
    let body = match function {
        Expr::Arrow(arrow) => arrow.body.as_function_body(),
        Expr::Fn(named) => named.function.body.as_ref(),
        _ => None,
    };
    body.map_or(&[], |body| &body.stmts)
}

#[cfg(test)]
mod tests {
    use super::super::rejections::parse;
    use super::*;

    const HELD: &str = r#"import { cache, kind } from "berth";
        import { SHARED as imported, memoize, remember } from "./lib.ts";
        const DEFAULTS = { fees: { cents: [3, 1] }, memo: cache({}), doc: new Doc() } as Defaults;
        const prices = new Map(), rates = cache(new Map()), marked = {}, epoch = new Date(0), WORD = /a/g, PLAIN = /a/;
        const names = [], price = memoize((n) => n), next = (() => { let last = 0; return () => ++last; })();
        let count = 0;
        function register(name) { names.push(name); }
        function bump() { count++; }
        const twice = () => [bump(), twice];
        function counter() { let calls = 0; return () => ++calls; }
        register("a"); cache(marked);"#;
    const LIBRARY: &str = "export const SHARED = [], unused = () => SHARED.pop();
        export function remember(it) { SHARED.push(it); }
        export function memoize(work) { const seen = new Map(); return (key) => seen.set(key, work(key)).get(key); }";

    /// The index of the module and the variable of each mutation.
    fn found(definition: &str) -> Vec<String> {
        let modules = [&format!("{HELD} kind({{ {definition} }});"), LIBRARY].map(|code| parse(code, true).unwrap());
        find(&modules).iter().map(|mutation| format!("{} {}", mutation.module, mutation.variable)).collect()
    }

    #[test]
    fn changes_that_commands_reach_are_found() {
        for (code, expected) in [
            ("Object.assign(DEFAULTS, body)", "0 DEFAULTS"),
            ("DEFAULTS.fees.cents.sort()", "0 DEFAULTS"),
            ("(DEFAULTS as any).fees[body.key] = 1", "0 DEFAULTS"),
            ("delete DEFAULTS.fees", "0 DEFAULTS"),
            ("body.all.forEach((it) => prices.set(it, 1))", "0 prices"),
            ("epoch.setUTCHours(1)", "0 epoch"),
            ("WORD.test('a')", "0 WORD"),
            ("[count] = [1]", "0 count"),
            ("twice()", "0 count"),
            ("next()", "0 last"),
            ("imported.length = 0", "0 imported"),
            ("remember(1)", "1 SHARED"),
            ("price(1)", "1 seen"),
        ] {
            assert_eq!(found(&format!("decide: {{ go(_, body) {{ {code}; }} }}")), [expected], "{code}");
        }
        for definition in ["evolve: { bump }", "due: bump", "migrate: () => count++"] {
            assert_eq!(found(definition), ["0 count"], "{definition}");
        }
    }

    #[test]
    fn copies_caches_and_loading_are_left_alone() {
        for code in [
            "Object.assign({}, DEFAULTS, body)",
            "[...DEFAULTS.fees.cents].sort()",
            "let count = 0; body.all.forEach(() => count++)",
            "rates.set(1, 1), (DEFAULTS.memo.last = 1), (marked.last = 1)",
            "DEFAULTS.doc.title = 'a'",
            "PLAIN.test('a'), names.includes(prices.get(1))",
            "counter()(), memoize((n) => n)(1)",
        ] {
            assert_eq!(found(&format!("decide: {{ go(_, body) {{ {code}; }} }}")), [""; 0], "{code}");
        }
    }
}
