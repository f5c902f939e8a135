//! The types of the arguments of commands in Python. They are wider than the types that are read, because the client also writes
//! decimals, dates, enums, dataclasses and models as JSON. Pure.

use std::collections::BTreeMap;

use super::python::source;
use super::shape::{Body, Field, Shape, Typed, Types};
use super::text::quoted;

/// Has the name of the wider twin of each declaration that an argument can contain.
pub(super) struct Inputs(BTreeMap<String, String>);

impl Inputs {
    pub(super) fn of(kinds: &[Typed<'_>], types: &mut Types) -> Self {
        let arguments = |body: &String| match types.fields(body) {
            Some(fields) => shapes(fields),
            None => vec![Shape::Named(body.clone())],
        };
        let commands = kinds.iter().flat_map(|kind| &kind.commands);
        let mut open: Vec<Shape> = commands.flat_map(|(_, body)| arguments(body)).collect();
        let mut twins = BTreeMap::new();
        while let Some(shape) = open.pop() {
            match shape {
                Shape::List(inner) | Shape::Map(inner) | Shape::Nullable(inner) => open.push(*inner),
                Shape::Named(name) if !twins.contains_key(&name) => {
                    match types.get(&name).map(|declaration| &declaration.body) {
                        Some(Body::Record(fields)) => open.extend(shapes(fields)),
                        Some(Body::Union(shapes)) => open.extend(shapes.iter().cloned()),
                        Some(Body::Alias(shape)) => open.push(shape.clone()),
                        Some(Body::Choice(_)) | None => continue,
                    }
                    let twin = types.names.take(format!("{name}Input"));
                    twins.insert(name, twin);
                }
                _ => {}
            }
        }
        Self(twins)
    }

    /// The declarations of the twins. Their annotations are quoted, because they may be recursive.
    pub(super) fn declarations(&self, types: &Types) -> Vec<String> {
        let alias = |twin: &str, shapes: &[Shape]| {
            let forms: Vec<String> = shapes.iter().map(|shape| self.source(shape, types)).collect();
            format!("{twin}: typing.TypeAlias = {}\n", quoted(&format!("typing.Union[{}]", forms.join(", "))))
        };
        // Members are read-only, so that the narrower type fits its twin.
        let member = |field: &Field| {
            let source = format!("typing.ReadOnly[{}]", quoted(&self.source(&field.shape, types)));
            let source = if field.is_required { source } else { format!("typing.NotRequired[{source}]") };
            format!("    {}: {source},\n", quoted(&field.name))
        };
        let declared = self.0.iter().filter_map(|(name, twin)| match &types.get(name)?.body {
            Body::Record(fields) => {
                let members: String = fields.iter().map(member).collect();
                Some(format!("{twin} = typing.TypedDict(\"{twin}\", {{\n{members}}})\n"))
            }
            Body::Union(shapes) => Some(alias(twin, shapes)),
            Body::Alias(shape) => Some(alias(twin, std::slice::from_ref(shape))),
            Body::Choice(_) => None,
        });
        declared.collect()
    }

    /// The expression that a command sends, given that of its arguments. `body` is the name of their type.
    pub(super) fn sent(&self, arguments: String, body: &str, types: &Types) -> String {
        let takes_models = types.fields(body).is_none_or(|all| all.iter().any(|field| self.has_twin(&field.shape)));
        if takes_models {
            format!("berth_client.inputs.with_required_nulls({arguments}, lambda: {body})")
        } else {
            arguments
        }
    }

    fn has_twin(&self, shape: &Shape) -> bool {
        match shape {
            Shape::List(inner) | Shape::Map(inner) | Shape::Nullable(inner) => self.has_twin(inner),
            Shape::Named(name) => self.0.contains_key(name),
            _ => false,
        }
    }

    pub(super) fn source(&self, shape: &Shape, types: &Types) -> String {
        match shape {
            Shape::Text => "berth_client.inputs.Text".to_owned(),
            Shape::Constant(_) => format!("berth_client.inputs.Choice[{}]", source(shape)),
            Shape::List(item) => format!("berth_client.inputs.Array[{}]", self.source(item, types)),
            Shape::Map(value) => format!("berth_client.inputs.Map[{}]", self.source(value, types)),
            Shape::Nullable(inner) => format!("typing.Optional[{}]", self.source(inner, types)),
            Shape::Named(name) => match self.0.get(name) {
                Some(twin) if types.fields(name).is_some() => format!("berth_client.inputs.Object[{twin}]"),
                Some(twin) => twin.clone(),
                None => format!("berth_client.inputs.Choice[{name}]"),
            },
            _ => source(shape),
        }
    }
}

fn shapes(fields: &[Field]) -> Vec<Shape> {
    fields.iter().map(|field| field.shape.clone()).collect()
}
