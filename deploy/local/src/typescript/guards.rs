//! Prepares the JavaScript of a strict project for `node/script/js/strict.js`, which cannot reach the variables of a module by
//! itself. Pure.
//!
//! A variable *lasts* if code that runs while the module loads declares it: at the top level, in a block there, or in a function
//! that is called on the spot. Its scope hands over a reader, so that its value can be frozen. Each assignment to it in any other
//! function goes through a setter, which fails once the modules have loaded. Reading stays as it is, and costs nothing.

use std::collections::HashSet;

use swc_common::{BytePos, GLOBALS, Globals, Mark, Span, Spanned};
use swc_ecma_ast::{
    ArrowExpr, AssignPatProp, AssignTarget, BindingIdent, CallExpr, Class, ClassMember, Decl, Expr, ForHead, Function,
    Id, Ident, MemberExpr, MemberProp, ModuleDecl, ModuleItem, ParenExpr, Pat, Stmt, UpdateExpr, VarDeclarator,
};
use swc_ecma_parser::{EsSyntax, Parser, StringInput, Syntax};
use swc_ecma_transforms_base::resolver;
use swc_ecma_visit::{Visit, VisitMutWith, VisitWith};

use berth_node::entity::script::Origins;

use super::insertions::Insertions;

const IMPORT: &str =
    r#"import{hold as berth$hold,variable as berth$variable,changing as berth$changing}from"berth/strict";"#;

struct Search<'a> {
    /// Tells whether the code at an offset is the user's own. Packages keep caches in their variables.
    is_own: &'a dyn Fn(usize) -> bool,
    /// True in code that may run after the module has loaded.
    is_deferred: bool,
    lasting: HashSet<Id>,
    /// The variables that deferred code names, and those that it assigns to.
    captured: HashSet<Id>,
    assigned: Vec<Target>,
    /// The offset of each lasting scope below the top level, and its variables.
    scopes: Vec<(usize, Vec<Ident>)>,
    /// The private static fields of the lasting class around the present code.
    statics: Vec<String>,
    /// Expressions for the values that the top level holds.
    held: Vec<String>,
    texts: Vec<(usize, String)>,
}

/// A variable in a pattern, or on the left of an assignment.
struct Target {
    name: Ident,
    /// True for `a` in `{ a }`.
    is_shorthand: bool,
}

/// Collects the variables and members that a pattern or an assignment writes to, but nothing in its defaults and keys.
#[derive(Default)]
struct Targets {
    variables: Vec<Target>,
    members: Vec<MemberExpr>,
}

/// The error is the offset and the message of a syntax error.
pub(super) fn find(file: &str, code: &str, is_own: &dyn Fn(usize) -> bool) -> Result<Insertions, (usize, String)> {
    // Position 0 means "none".
    let input = StringInput::new(code, BytePos(1), BytePos(1 + code.len() as u32));
    let syntax = EsSyntax { import_attributes: true, explicit_resource_management: true, ..EsSyntax::default() };
    let parsed = Parser::new(Syntax::Es(syntax), input, None).parse_module();
    let mut module = parsed.map_err(|error| (start(error.span()), error.kind().msg().into_owned()))?;
    // This tells apart variables of the same name.
    GLOBALS.set(&Globals::new(), || module.visit_mut_with(&mut resolver(Mark::new(), Mark::new(), false)));

    let mut search = Search::new(is_own);
    let mut footer = format!("\n;{IMPORT}");
    for item in &module.body {
        let declaration = match item {
            ModuleItem::Stmt(Stmt::Decl(declaration)) => declaration,
            ModuleItem::ModuleDecl(ModuleDecl::ExportDecl(export)) => &export.decl,
            // It may have no name, so the module imports it from itself.
            ModuleItem::ModuleDecl(ModuleDecl::ExportDefaultExpr(_) | ModuleDecl::ExportDefaultDecl(_)) => {
                let path = serde_json::json!(format!("./{}", file.rsplit('/').next().unwrap_or_default()));
                footer.extend(["import berth$default from", &path.to_string(), ";"]);
                search.held.push("berth$default".to_owned());
                continue;
            }
            _ => continue,
        };
        let names = search.declare(declaration, file == Origins::BUNDLE);
        search.held.extend(names.iter().map(|name| name.sym.to_string()));
    }
    module.visit_with(&mut search);

    footer += &hold(search.held.iter().map(String::as_str));
    let mut texts = search.into_texts();
    texts.push((code.len(), footer));
    Ok(Insertions::new(texts))
}

impl<'a> Search<'a> {
    fn new(is_own: &'a dyn Fn(usize) -> bool) -> Self {
        let (lasting, captured, assigned, scopes, statics, held, texts) = Default::default();
        Self { is_own, is_deferred: false, lasting, captured, assigned, scopes, statics, held, texts }
    }

    /// Notes the variables of a declaration as lasting, and returns those whose values are the user's own.
    fn declare(&mut self, declaration: &Decl, is_bundle: bool) -> Vec<Ident> {
        let mut names = match declaration {
            Decl::Class(class) => vec![class.ident.clone()],
            Decl::Fn(function) => vec![function.ident.clone()],
            Decl::Var(variables) => {
                let own = variables.decls.iter().filter(|declarator| !(is_bundle && imports_package(declarator)));
                own.flat_map(|declarator| Targets::of(&declarator.name).variables).map(|target| target.name).collect()
            }
            _ => Vec::new(),
        };
        names.retain(|name| (self.is_own)(start(name.span)));
        self.lasting.extend(names.iter().map(Ident::to_id));
        names
    }

    fn assign(&mut self, Targets { variables, members }: Targets) {
        if self.is_deferred {
            self.assigned.extend(variables);
        }

        for MemberExpr { obj, prop, .. } in members.iter().filter(|member| (self.is_own)(start(member.span))) {
            let is_global = obj.unwrap_parens().is_ident_ref_to("globalThis");
            let name = match prop {
                MemberProp::Ident(name) if is_global => {
                    let name = format!("globalThis.{}", name.sym);
                    self.held.push(name.clone());
                    name
                }
                MemberProp::Computed(_) if is_global => "globalThis[key]".to_owned(),
                MemberProp::PrivateName(field) if self.statics.iter().any(|name| *name == *field.name) => {
                    format!("#{}", field.name)
                }
                _ => continue,
            };
            if self.is_deferred {
                self.texts.push((start(obj.span()), format!("berth$changing(\"{name}\",")));
                self.texts.push((end(obj.span()), ")".to_owned()));
            }
        }
    }

    fn deferred(&mut self, visit: impl FnOnce(&mut Self)) {
        let outer = std::mem::replace(&mut self.is_deferred, true);
        visit(self);
        self.is_deferred = outer;
    }

    fn into_texts(self) -> Vec<(usize, String)> {
        // These come first, because a scope may begin with an assignment.
        let mut texts = Vec::new();
        for (offset, mut names) in self.scopes {
            names.retain(|name| self.captured.contains(&name.to_id()));
            texts.extend((!names.is_empty()).then(|| (offset, hold(names.iter().map(|name| &*name.sym)))));
        }
        texts.extend(self.texts);

        for Target { name, is_shorthand } in self.assigned.iter().filter(|it| self.lasting.contains(&it.name.to_id())) {
            let (span, name) = (name.span, &name.sym);
            let key = if *is_shorthand { format!("{name}:") } else { String::new() };
            texts.push((start(span), format!("{key}berth$variable(\"{name}\",()=>{name},berth$value=>")));
            texts.push((end(span), "=berth$value).value".to_owned()));
        }
        texts
    }
}

impl Visit for Search<'_> {
    fn visit_stmts(&mut self, statements: &[Stmt]) {
        if let Some(first) = statements.first().filter(|_| !self.is_deferred) {
            let declarations = statements.iter().filter_map(Stmt::as_decl);
            let names = declarations.flat_map(|declaration| self.declare(declaration, false)).collect();
            self.scopes.push((start(first.span()), names));
        }
        statements.iter().for_each(|statement| statement.visit_with(self));
    }

    /// This also finds the variables in the head of a loop, and the parameters of a function that is called on the spot.
    fn visit_binding_ident(&mut self, name: &BindingIdent) {
        if !self.is_deferred && (self.is_own)(start(name.id.span)) {
            self.lasting.insert(name.id.to_id());
        }
    }

    fn visit_ident(&mut self, name: &Ident) {
        if self.is_deferred {
            self.captured.insert(name.to_id());
        }
    }

    fn visit_assign_target(&mut self, target: &AssignTarget) {
        self.assign(Targets::of(target));
        target.visit_children_with(self);
    }

    fn visit_update_expr(&mut self, update: &UpdateExpr) {
        let mut targets = Targets::default();
        targets.add(&update.arg);
        self.assign(targets);
        update.visit_children_with(self);
    }

    fn visit_for_head(&mut self, head: &ForHead) {
        if let ForHead::Pat(pattern) = head {
            self.assign(Targets::of(&**pattern));
        }
        head.visit_children_with(self);
    }

    fn visit_call_expr(&mut self, call: &CallExpr) {
        // The body of a generator runs later.
        match call.callee.as_expr().map(|callee| callee.unwrap_parens()) {
            Some(Expr::Arrow(arrow)) => arrow.visit_children_with(self),
            Some(Expr::Fn(named)) if !named.function.is_generator => named.function.visit_children_with(self),
            _ => call.callee.visit_with(self),
        }
        call.args.visit_with(self);
    }

    fn visit_arrow_expr(&mut self, arrow: &ArrowExpr) {
        self.deferred(|search| arrow.visit_children_with(search));
    }

    fn visit_function(&mut self, function: &Function) {
        self.deferred(|search| function.visit_children_with(search));
    }

    fn visit_class(&mut self, class: &Class) {
        let outer = std::mem::take(&mut self.statics);
        if !self.is_deferred && (self.is_own)(start(class.span)) {
            for field in class.body.iter().filter_map(ClassMember::as_private_prop).filter(|field| field.is_static) {
                let reader = hold([format!("this.#{}", field.key.name).as_str()].into_iter());
                self.texts.push((end(class.span) - 1, format!(";static{{{reader}}}")));
                self.statics.push(field.key.name.to_string());
            }
        }
        self.deferred(|search| class.visit_children_with(search));
        self.statics = outer;
    }
}

impl Targets {
    fn of(node: &impl VisitWith<Self>) -> Self {
        let mut targets = Self::default();
        node.visit_with(&mut targets);
        targets
    }

    fn add(&mut self, target: &Expr) {
        match target.unwrap_parens() {
            Expr::Ident(name) => self.variables.push(Target { name: name.clone(), is_shorthand: false }),
            Expr::Member(member) => self.members.push(member.clone()),
            _ => {}
        }
    }
}

impl Visit for Targets {
    fn visit_binding_ident(&mut self, name: &BindingIdent) {
        self.variables.push(Target { name: name.id.clone(), is_shorthand: false });
    }

    fn visit_assign_pat_prop(&mut self, member: &AssignPatProp) {
        self.variables.push(Target { name: member.key.id.clone(), is_shorthand: true });
    }

    fn visit_member_expr(&mut self, member: &MemberExpr) {
        self.members.push(member.clone());
    }

    /// Removing the type from `(count as number) = 1` leaves these parentheses.
    fn visit_paren_expr(&mut self, inner: &ParenExpr) {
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

/// True for the variable that esbuild makes of an import from a package in CommonJS.
fn imports_package(declarator: &VarDeclarator) -> bool {
    let callee = declarator.init.as_ref().and_then(|init| init.as_call()?.callee.as_expr()?.as_ident());
    callee.is_some_and(|callee| callee.sym.starts_with("__toESM") || callee.sym.starts_with("require_"))
}

fn hold<'a>(values: impl Iterator<Item = &'a str>) -> String {
    format!("berth$hold([{}]);", values.flat_map(|value| ["()=>", value, ","]).collect::<String>())
}

fn start(span: Span) -> usize {
    span.lo.0.saturating_sub(1) as usize
}

fn end(span: Span) -> usize {
    span.hi.0.saturating_sub(1) as usize
}
