//! Prepares the JavaScript of a deployment for `node/script/js/strict.js`, which can reach neither variables nor private fields by
//! itself. Pure.
//!
//! A variable *lasts* if its scope begins while the modules load, and another function names it. The syntax tells only the second,
//! because a function such as `memoize` may be called both then and by commands. So such a scope begins with a test: while the
//! modules load, it hands over a reader for each of those variables, and their values are frozen afterwards. If another function
//! assigns to one, the scope also keeps the result of that test in a flag, which the assignment checks. Reading costs nothing.
//!
//! A class hands over one reader for its private fields. An assignment to such a field asks whether its object was frozen.

mod plan;

use std::collections::HashSet;

use swc_common::{BytePos, GLOBALS, Globals, Mark, Span, Spanned};
use swc_ecma_ast::{
    ArrowExpr, ArrowFunctionBody, AssignExpr, BlockStmt, CallExpr, CatchClause, Class, ClassDecl, ClassMember,
    Constructor, Decl, Expr, FnDecl, ForHead, ForInStmt, ForOfStmt, ForStmt, Function, FunctionBody, Ident, MemberExpr,
    MemberProp, ModuleDecl, StaticBlock, Stmt, SwitchCase, ThisExpr, UpdateExpr, UsingDecl, VarDecl, VarDeclKind,
    VarDeclarator,
};
use swc_ecma_parser::{EsSyntax, Parser, StringInput, Syntax};
use swc_ecma_transforms_base::resolver;
use swc_ecma_visit::{Visit, VisitMutWith, VisitWith};

use berth_node::entity::script::Origins;

use super::insertions::Insertions;
use super::syntax::{Imported, Targets, end, function_in, functions_of_kind, start};
use plan::{Assignment, Form, MODULE, Piece, Plan, Scope};

/// Ends each module. All of its names are hoisted, so they also work in a circle of imports. The readers are called when the modules
/// have loaded, which sets `berth$loaded`. Nodes of release 0.7.0 lack the functions for private fields.
const FOOTER: &str = concat!(
    "\n;import*as berth$guards from\"berth/strict\";",
    "import{hold as berth$hold,changing as berth$changing}from\"berth/strict\";",
    "var berth$loaded;berth$hold([()=>{berth$loaded=true}]);",
    "function berth$keep(value){berth$loaded||berth$hold([()=>value]);return value}",
    // It returns the check instead of calling it, so that an error names the user's line.
    "function berth$field(){return berth$guards.changingField??((name,object)=>object)}",
);

struct Search<'a> {
    plan: Plan,
    /// Tells whether the code at an offset is the user's own. Packages keep caches in their variables.
    is_own: &'a dyn Fn(usize) -> bool,
    is_bundle: bool,
    kind: Imported,
    functions_of_kinds: HashSet<Span>,
    /// The innermost scope, and the one that gives `this` and `arguments` their values.
    scope: usize,
    receiver: usize,
    /// The offset of the latest statement that is an expression.
    statement: Option<usize>,
}

/// The error is the offset and the message of a mistake.
pub(super) fn find(file: &str, code: &str, is_own: &dyn Fn(usize) -> bool) -> Result<Insertions, (usize, String)> {
    // Position 0 means "none".
    let input = StringInput::new(code, BytePos(1), BytePos(1 + code.len() as u32));
    let syntax = EsSyntax { import_attributes: true, explicit_resource_management: true, ..EsSyntax::default() };
    let parsed = Parser::new(Syntax::Es(syntax), input, None).parse_module();
    let mut module = parsed.map_err(|error| (start(error.span()), error.kind().msg().into_owned()))?;
    // This tells apart variables of the same name.
    GLOBALS.set(&Globals::new(), || module.visit_mut_with(&mut resolver(Mark::new(), Mark::new(), false)));

    let mut plan = Plan::default();
    let form = Form::Statements;
    plan.add_scope(|function| Scope { form, function, depth: 0, body: 0, may_last: true, held: Vec::new() });
    let mut search = Search {
        plan,
        is_own,
        is_bundle: file == Origins::BUNDLE,
        kind: Imported::of(&module, "kind"),
        functions_of_kinds: HashSet::new(),
        scope: MODULE,
        receiver: MODULE,
        statement: None,
    };
    module.visit_with(&mut search);

    let Search { mut plan, .. } = search;
    plan.put(code.len(), Piece::Text(FOOTER.to_owned()));
    let mut exports = module.body.iter().filter_map(|item| item.as_module_decl());
    if exports.any(|export| export.is_export_default_expr() || export.is_export_default_decl()) {
        // It may have no name, so the module imports it from itself.
        let path = serde_json::json!(format!("./{}", file.rsplit('/').next().unwrap_or_default()));
        plan.put(code.len(), Piece::Text(format!("import berth$default from{path};")));
        plan.hold(MODULE, "berth$default");
    }
    plan.put(code.len(), Piece::ScopeStart(MODULE));
    plan.finish()
}

impl Search<'_> {
    fn function(&self) -> usize {
        self.plan.scope(self.scope).function
    }

    fn is_own(&self, span: Span) -> bool {
        (self.is_own)(start(span))
    }

    fn put(&mut self, offset: usize, text: impl Into<String>) {
        self.plan.put(offset, Piece::Text(text.into()));
    }

    /// Adds the scope of a function, whose body begins at this offset.
    fn add_function(&mut self, span: Span, form: Form, body: usize) -> usize {
        let outer = self.plan.scope(self.scope);
        let depth = outer.depth + 1;
        let may_last = outer.may_last && !self.functions_of_kinds.contains(&span);
        self.plan.add_scope(|function| Scope { form, function, depth, body, may_last, held: Vec::new() })
    }

    fn add_block(&mut self, form: Form, body: usize) -> usize {
        let Scope { function, depth, may_last, .. } = *self.plan.scope(self.scope);
        self.plan.add_scope(|_| Scope { form, function, depth, body, may_last, held: Vec::new() })
    }

    fn within(&mut self, scope: usize, visit: impl FnOnce(&mut Self)) {
        let outer = std::mem::replace(&mut self.scope, scope);
        visit(self);
        self.scope = outer;
    }

    /// For a scope that has its own `this`.
    fn within_receiver(&mut self, scope: usize, visit: impl FnOnce(&mut Self)) {
        let outer = std::mem::replace(&mut self.receiver, scope);
        self.within(scope, visit);
        self.receiver = outer;
    }

    /// Visits the body of the present scope.
    fn statements(&mut self, statements: &[Stmt]) {
        self.plan.put(self.plan.scope(self.scope).body, Piece::ScopeStart(self.scope));
        statements.iter().for_each(|statement| statement.visit_with(self));
    }

    /// Visits a body of the present scope that has no braces of its own.
    fn without_braces(&mut self, body: &(impl VisitWith<Self> + Spanned)) {
        self.plan.put(start(body.span()), Piece::ScopeStart(self.scope));
        body.visit_with(self);
        self.plan.put(end(body.span()), Piece::ScopeEnd(self.scope));
    }

    fn declare(&mut self, names: &[Ident], scope: usize) {
        for name in names.iter().filter(|name| (self.is_own)(start(name.span))) {
            self.plan.declare(name, scope);
        }
    }

    fn declare_all(&mut self, declarators: &[VarDeclarator], scope: usize) {
        for declarator in declarators {
            if !(self.is_bundle && imports_package(declarator)) {
                self.declare(&Targets::of(&declarator.name).variables, scope);
            }
            declarator.visit_with(self);
        }
    }

    fn parameters<P: VisitWith<Self> + VisitWith<Targets>>(&mut self, parameters: &[P]) {
        for parameter in parameters {
            self.declare(&Targets::of(parameter).variables, self.scope);
            parameter.visit_with(self);
        }
    }

    fn ordinary_function<P>(&mut self, span: Span, parameters: &[P], body: Option<&FunctionBody>)
    where
        P: VisitWith<Self> + VisitWith<Targets>,
    {
        let Some(body) = body else { return };
        let scope = self.add_function(span, Form::Statements, start(body.span) + 1);
        self.within_receiver(scope, |search| {
            search.parameters(parameters);
            search.statements(&body.stmts);
        });
    }

    /// For `for … in` and `for … of`.
    fn each(&mut self, head: &ForHead, items: &Expr, body: &Stmt) {
        let scope = self.add_block(Form::Statement, start(body.span()));
        self.within(scope, |search| {
            let Targets { variables, members } = head.as_pat().map_or_default(|it| Targets::of(&**it));
            search.assign_members(&members, |search| head.visit_with(search));
            search.assign(variables, items.span(), |search| items.visit_with(search));
            search.without_braces(body);
        });
    }

    /// Has the expression with this span check that these variables may be assigned to. `visit` visits that expression.
    fn assign(&mut self, variables: Vec<Ident>, span: Span, visit: impl FnOnce(&mut Self)) {
        let offset = start(span);
        let begins_statement = self.statement == Some(offset);
        let function = self.function();
        let index = self.plan.add_assignment(Assignment { variables, function, offset, begins_statement });

        self.plan.put(offset, Piece::AssignmentStart(index));
        visit(self);
        self.plan.put(end(span), Piece::AssignmentEnd(index));
    }

    /// Passes the objects of private fields and globals through a check. `visit` visits these members.
    fn assign_members(&mut self, members: &[MemberExpr], visit: impl FnOnce(&mut Self)) {
        let mut ends = Vec::new();
        for member in members {
            if let Some(call) = self.check_of(member) {
                self.put(start(member.obj.span()), format!(" {call}"));
                ends.push(end(member.obj.span()));
            }
        }
        visit(self);
        ends.into_iter().for_each(|offset| self.put(offset, ")"));
    }

    /// The beginning of the call that takes the object of an assigned member, if it needs one.
    fn check_of(&mut self, MemberExpr { span, obj, prop }: &MemberExpr) -> Option<String> {
        let is_global = obj.unwrap_parens().is_ident_ref_to("globalThis");
        let name = match prop {
            _ if !self.is_own(*span) => return None,
            MemberProp::PrivateName(field) => return Some(format!("berth$field()(\"#{}\",", field.name)),
            MemberProp::Ident(name) if is_global => {
                let name = format!("globalThis.{}", name.sym);
                self.plan.hold(MODULE, &name);
                name
            }
            MemberProp::Computed(_) if is_global => "globalThis[key]".to_owned(),
            _ => return None,
        };
        Some(format!("berth$changing(\"{name}\","))
    }

    /// Notes that `this` or `arguments` is named.
    fn name_receiver(&mut self, name: &str, span: Span) {
        if self.receiver != MODULE && self.receiver != self.function() && self.is_own(span) {
            self.plan.hold(self.receiver, name);
        }
    }

    /// Visits the value of a class's field, which is computed as if by a method.
    fn field(&mut self, scope: usize, value: Option<&Expr>, span: Span) {
        self.within_receiver(scope, |search| value.into_iter().for_each(|value| value.visit_with(search)));
        self.plan.put(end(span), Piece::StatementEnd);
    }
}

impl Visit for Search<'_> {
    fn visit_module_decl(&mut self, declaration: &ModuleDecl) {
        declaration.visit_children_with(self);
        self.plan.put(end(declaration.span()), Piece::StatementEnd);
    }

    fn visit_stmt(&mut self, statement: &Stmt) {
        if statement.is_expr() {
            self.statement = Some(start(statement.span()));
        }
        statement.visit_children_with(self);
        if matches!(statement, Stmt::Expr(_) | Stmt::Return(_) | Stmt::Throw(_) | Stmt::Decl(Decl::Var(_))) {
            self.plan.put(end(statement.span()), Piece::StatementEnd);
        }
    }

    fn visit_block_stmt(&mut self, block: &BlockStmt) {
        let scope = self.add_block(Form::Statements, start(block.span) + 1);
        self.within(scope, |search| search.statements(&block.stmts));
    }

    fn visit_switch_case(&mut self, case: &SwitchCase) {
        case.test.visit_with(self);
        let Some(first) = case.cons.first() else { return };
        let scope = self.add_block(Form::Statements, start(first.span()));
        self.within(scope, |search| search.statements(&case.cons));
    }

    fn visit_catch_clause(&mut self, clause: &CatchClause) {
        let scope = self.add_block(Form::Statements, start(clause.body.span) + 1);
        self.within(scope, |search| {
            search.parameters(clause.param.as_slice());
            search.statements(&clause.body.stmts);
        });
    }

    fn visit_for_stmt(&mut self, ForStmt { init, test, update, body, .. }: &ForStmt) {
        let scope = self.add_block(Form::Statement, start(body.span()));
        self.within(scope, |search| {
            init.visit_with(search);
            test.visit_with(search);
            update.visit_with(search);
            search.without_braces(&**body);
        });
    }

    fn visit_for_in_stmt(&mut self, each: &ForInStmt) {
        self.each(&each.left, &each.right, &each.body);
    }

    fn visit_for_of_stmt(&mut self, each: &ForOfStmt) {
        self.each(&each.left, &each.right, &each.body);
    }

    fn visit_function(&mut self, function: &Function) {
        self.ordinary_function(function.span, &function.params, function.body.as_ref());
    }

    fn visit_constructor(&mut self, constructor: &Constructor) {
        self.ordinary_function(constructor.span, &constructor.params, constructor.body.as_ref());
    }

    fn visit_static_block(&mut self, block: &StaticBlock) {
        let scope = self.add_function(block.span, Form::Statements, start(block.body.span) + 1);
        self.within_receiver(scope, |search| search.statements(&block.body.stmts));
    }

    fn visit_arrow_expr(&mut self, arrow: &ArrowExpr) {
        let scope = match &*arrow.body {
            ArrowFunctionBody::FunctionBody(body) => {
                self.add_function(arrow.span, Form::Statements, start(body.span) + 1)
            }
            ArrowFunctionBody::Expr(body) => self.add_function(arrow.span, Form::Expression, start(body.span())),
        };
        self.within(scope, |search| {
            search.parameters(&arrow.params);
            match &*arrow.body {
                ArrowFunctionBody::FunctionBody(body) => search.statements(&body.stmts),
                ArrowFunctionBody::Expr(body) => search.without_braces(&**body),
            }
        });
    }

    fn visit_class(&mut self, class: &Class) {
        let last = end(class.span) - 1;
        let fields = self.add_function(class.span, Form::Fields, last);
        let statics = self.add_function(class.span, Form::StaticFields, last);
        let scope_of = |is_static| if is_static { statics } else { fields };
        let mut private = String::new();

        class.super_class.visit_with(self);
        for member in &class.body {
            match member {
                ClassMember::ClassProp(field) => {
                    field.key.visit_with(self);
                    self.field(scope_of(field.is_static), field.value.as_deref(), field.span);
                }
                ClassMember::PrivateProp(field) => {
                    private.extend(["#", &field.key.name, " in it&&it.#", &field.key.name, ","]);
                    self.field(scope_of(field.is_static), field.value.as_deref(), field.span);
                }
                _ => member.visit_with(self),
            }
        }

        if !private.is_empty() && self.is_own(class.span) {
            self.put(last, format!(";static{{berth$guards.holdFields?.(this,it=>[{private}])}}"));
            self.plan.hold(statics, "this");
        }
        self.plan.put(last, Piece::ScopeStart(fields));
        self.plan.put(last, Piece::ScopeStart(statics));
    }

    fn visit_var_decl(&mut self, declaration: &VarDecl) {
        let scope = if declaration.kind == VarDeclKind::Var { self.function() } else { self.scope };
        self.declare_all(&declaration.decls, scope);
    }

    fn visit_using_decl(&mut self, declaration: &UsingDecl) {
        self.declare_all(&declaration.decls, self.scope);
    }

    fn visit_fn_decl(&mut self, declaration: &FnDecl) {
        self.declare(std::slice::from_ref(&declaration.ident), self.scope);
        declaration.function.visit_with(self);
    }

    fn visit_class_decl(&mut self, declaration: &ClassDecl) {
        self.declare(std::slice::from_ref(&declaration.ident), self.scope);
        declaration.class.visit_with(self);
    }

    fn visit_ident(&mut self, name: &Ident) {
        match &*name.sym {
            "arguments" => self.name_receiver("arguments", name.span),
            _ => self.plan.name(name, self.function()),
        }
    }

    fn visit_this_expr(&mut self, this: &ThisExpr) {
        self.name_receiver("this", this.span);
    }

    fn visit_assign_expr(&mut self, assignment: &AssignExpr) {
        let AssignExpr { span, op, left, right } = assignment;
        let Targets { variables, members } = Targets::of(left);
        if !op.may_short_circuit() {
            return self.assign(variables, *span, |search| {
                search.assign_members(&members, |search| left.visit_with(search));
                right.visit_with(search);
            });
        }

        // `??=` changes nothing if the modules have filled its target, so the check belongs to the right side.
        let of_this = members.first().filter(|member| member.obj.is_this()).and_then(|member| self.check_of(member));
        if let Some(call) = of_this {
            left.visit_with(self);
            self.put(start(right.span()), format!("({call}this),"));
            right.visit_with(self);
            self.put(end(right.span()), ")");
        } else {
            self.assign_members(&members, |search| left.visit_with(search));
            self.assign(variables, right.span(), |search| right.visit_with(search));
        }
    }

    fn visit_update_expr(&mut self, update: &UpdateExpr) {
        let Targets { variables, members } = Targets::of_operand(&update.arg);
        self.assign(variables, update.span, |search| {
            search.assign_members(&members, |search| update.arg.visit_with(search));
        });
    }

    fn visit_call_expr(&mut self, call: &CallExpr) {
        let functions = self.kind.argument(call).into_iter().flat_map(functions_of_kind);
        self.functions_of_kinds.extend(functions.filter_map(function_in));

        // A bound function keeps its arguments, as a closure does.
        let member = call.callee.as_expr().and_then(|callee| callee.as_member());
        let binds = member.is_some_and(|member| member.prop.is_ident_with("bind") && self.is_own(member.prop.span()));
        let keeps = binds && self.plan.scope(self.scope).may_last;

        call.callee.visit_with(self);
        for argument in call.args.iter().map(|argument| &argument.expr) {
            if keeps {
                self.put(start(argument.span()), "berth$keep(");
            }
            argument.visit_with(self);
            if keeps {
                self.put(end(argument.span()), ")");
            }
        }
    }
}

/// True for the variable that esbuild makes of an import from a package in CommonJS.
fn imports_package(declarator: &VarDeclarator) -> bool {
    let callee = declarator.init.as_ref().and_then(|init| init.as_call()?.callee.as_expr()?.as_ident());
    callee.is_some_and(|callee| callee.sym.starts_with("__toESM") || callee.sym.starts_with("require_"))
}
