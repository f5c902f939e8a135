//! Finds the messages in a module that say nothing about `ifExists`. Pure.
//!
//! This looks at the syntax, so it finds only object literals whose kind and command are constant. The test kit sees the others
//! when a test sends them.

use std::collections::HashMap;

use swc_ecma_ast::{
    ArrowExpr, Expr, Function, Id, Lit, ObjectLit, ObjectPatProp, Pat, Prop, PropName, SpreadElement, VarDecl,
    VarDeclKind,
};
use swc_ecma_visit::{Visit, VisitWith};

use super::rejections;
use super::revivals::Unguarded;

/// The members of a message, except `ifExists`. An object with any other one is no unguarded message.
const MEMBERS: [&str; 8] = ["kind", "id", "command", "body", "answer", "tag", "at", "unchecked"];

/// What the variables of a module stand for.
#[derive(Default)]
struct Variables {
    texts: HashMap<Id, String>,
    /// The variables that hold an object literal, by its position.
    objects: HashMap<u32, Id>,
    /// Those that are spread into another object, which may add `ifExists`.
    spread: Vec<Id>,
    /// The third parameters of functions, as which `decide` gets its context, and the ids that are taken out of them.
    of_context: Vec<Id>,
}

struct Search<'a> {
    variables: &'a Variables,
    /// The name in the nearest declaration of a kind around this place.
    sender: Option<String>,
    found: Vec<Unguarded>,
}

/// Takes JavaScript. The engine reports syntax errors.
pub(super) fn find_unguarded(source: &str) -> Vec<Unguarded> {
    let Some(module) = rejections::parse(source, false) else { return Vec::new() };
    let mut variables = Variables::default();
    module.visit_with(&mut variables);

    let mut search = Search { variables: &variables, sender: None, found: Vec::new() };
    module.visit_with(&mut search);
    search.found
}

impl Variables {
    fn text(&self, value: &Expr) -> Option<String> {
        match value.unwrap_parens() {
            Expr::Lit(Lit::Str(text)) => text.value.as_str().map(str::to_owned),
            Expr::Tpl(template) if template.exprs.is_empty() => Some(template.quasis.first()?.raw.to_string()),
            Expr::Ident(name) => self.texts.get(&name.to_id()).cloned(),
            _ => None,
        }
    }

    /// True for the id of the entity that decides.
    fn is_own_id(&self, value: &Expr) -> bool {
        let variable = match value.as_member() {
            Some(member) if member.prop.is_ident_with("id") => member.obj.as_ident(),
            _ => value.as_ident(),
        };
        variable.is_some_and(|name| self.of_context.contains(&name.to_id()))
    }

    fn note_context(&mut self, parameter: Option<&Pat>) {
        let id_of = |member: &ObjectPatProp| match member {
            ObjectPatProp::Assign(short) if short.key.sym == "id" => Some(short.key.id.to_id()),
            ObjectPatProp::KeyValue(pair) if name_of(&pair.key) == Some("id") => {
                Some(pair.value.as_ident()?.id.to_id())
            }
            _ => None,
        };
        self.of_context.extend(match parameter {
            Some(Pat::Ident(context)) => Some(context.id.to_id()),
            Some(Pat::Object(members)) => members.props.iter().find_map(id_of),
            _ => None,
        });
    }
}

impl Visit for Variables {
    fn visit_var_decl(&mut self, declaration: &VarDecl) {
        for variable in &declaration.decls {
            let Some((name, value)) = variable.name.as_ident().zip(variable.init.as_ref()) else { continue };
            // A bundle declares its constants with `var`.
            if let Some(text) = self.text(value).filter(|_| declaration.kind != VarDeclKind::Let) {
                self.texts.insert(name.id.to_id(), text);
            }
            self.objects.extend(value.as_object().map(|object| (object.span.lo.0, name.id.to_id())));
        }
        declaration.visit_children_with(self);
    }

    fn visit_spread_element(&mut self, spread: &SpreadElement) {
        self.spread.extend(spread.expr.as_ident().map(swc_ecma_ast::Ident::to_id));
        spread.visit_children_with(self);
    }

    fn visit_arrow_expr(&mut self, arrow: &ArrowExpr) {
        self.note_context(arrow.params.get(2));
        arrow.visit_children_with(self);
    }

    fn visit_function(&mut self, function: &Function) {
        self.note_context(function.params.get(2).map(|parameter| &parameter.pat));
        function.visit_children_with(self);
    }
}

impl Search<'_> {
    fn unguarded(&self, object: &ObjectLit) -> Option<Unguarded> {
        let is_plain = object.props.iter().all(|prop| {
            let name = prop.as_prop().and_then(|prop| name_of_member(prop));
            name.is_some_and(|name| MEMBERS.contains(&name))
        });
        let variable = self.variables.objects.get(&object.span.lo.0);
        if !is_plain || variable.is_some_and(|name| self.variables.spread.contains(name)) {
            return None;
        }

        let text = |name| self.variables.text(&member(object, name)?);
        let (kind, command) = (text("kind")?, text("command")?);

        // While an entity has an expiry, nodes guard its messages to itself.
        let may_be_own_kind = self.sender.as_ref().is_none_or(|sender| *sender == kind);
        if self.variables.is_own_id(&member(object, "id")?) && may_be_own_kind {
            return None;
        }
        Some(Unguarded { offset: object.span.lo.0 as usize - 1, kind, command })
    }
}

impl Visit for Search<'_> {
    fn visit_object_lit(&mut self, object: &ObjectLit) {
        self.found.extend(self.unguarded(object));

        let outer = self.sender.clone();
        if object.props.iter().any(|prop| prop.as_prop().and_then(|prop| name_of_member(prop)) == Some("decide")) {
            self.sender = member(object, "name").and_then(|name| self.variables.text(&name));
        }
        object.visit_children_with(self);
        self.sender = outer;
    }
}

fn member(object: &ObjectLit, name: &str) -> Option<Expr> {
    let mut members = object.props.iter().filter_map(|prop| prop.as_prop());
    match &**members.find(|prop| name_of_member(prop) == Some(name))? {
        Prop::Shorthand(variable) => Some(Expr::Ident(variable.clone())),
        Prop::KeyValue(pair) => Some((*pair.value).clone()),
        _ => None,
    }
}

fn name_of_member(prop: &Prop) -> Option<&str> {
    match prop {
        Prop::Shorthand(variable) => Some(&variable.sym),
        Prop::KeyValue(pair) => name_of(&pair.key),
        _ => None,
    }
}

fn name_of(key: &PropName) -> Option<&str> {
    match key {
        PropName::Ident(name) => Some(&name.sym),
        PropName::Str(text) => text.value.as_str(),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(body: &str) -> Vec<String> {
        let source = format!(
            "const CART = 'cart'; kind({{ name: 'user', decide: {{ \
             a: (state, {{ to }}, {{ id }}) => {{ {body} }}, b(state, {{ id, to }}, context) {{}} }} }});"
        );
        let each = find_unguarded(&source).into_iter();
        each.map(|it| format!("{}{}/{}", &source[it.offset..=it.offset], it.kind, it.command)).collect()
    }

    #[test]
    fn unguarded_messages_are_found() {
        for (body, message) in [
            ("return { messages: [{ kind: 'cart', id: to, command: 'grant', at: 1 }] };", "{cart/grant"),
            ("return to.map((id) => ({ 'kind': CART, id, command: `grant`, body: {} }));", "{cart/grant"),
            ("const command = 'grant'; messages.push({ kind: 'cart', id, command });", "{cart/grant"),
            ("return [{ kind: 'user', id: to, command: 'greet' }];", "{user/greet"),
            ("return to.map((id) => ({ kind: 'user', id, command: 'greet' }));", "{user/greet"),
        ] {
            assert_eq!(found(body), [message], "{body}");
        }
    }

    #[test]
    fn guarded_and_unknown_messages_pass() {
        for body in [
            "return { kind: 'cart', id, command: 'grant', ifExists: true };",
            "return { kind: 'cart', id, command: 'grant', ifExists: false };",
            "return { kind: 'cart', id, command: 'grant', ...options };",
            "const grant = { kind: 'cart', id, command: 'grant' }; return { ...grant, ifExists: true };",
            "return { kind: 'user', id, command: 'remind' };",
            "return (a, b, context) => ({ kind: 'user', id: context.id, command: 'remind' });",
            "let CART = 'cart'; return { kind: CART, id, command: 'grant' };",
            "return { kind: 'cart', id, command: 'grant', note: 'an event' };",
            "return { kind: 'cart', command: 'grant' };",
            "this is no JavaScript",
        ] {
            assert_eq!(found(body), [""; 0], "{body}");
        }
    }
}
