//! Concludes the ordinary decision, which has one event and perhaps a reply: checks it, calls `evolve`, and writes the output. QuickJS
//! would interpret each of those steps, and copy each text twice.
//!
//! It has no rule of its own. It gives up on anything unusual, and `js/runtime.js` then goes on from that point, so no function of a
//! kind runs twice. That file also explains all mistakes, and is all that the test kit for Node.js has.

use rquickjs::atom::PredefinedAtom;
use rquickjs::convert::List;
use rquickjs::object::Property;
use rquickjs::{Array, Atom, Ctx, Filter, Function, IntoJs, Object, Result, Value};

use crate::json::{DEPTH_MAX, Writer};
use crate::natives::Shared;

/// The members of an ordinary decision.
struct Parts<'js> {
    event_type: Value<'js>,
    data: Value<'js>,
    reply: Value<'js>,
    evolver: Function<'js>,
}

/// Adds the functions `copy` and `conclude`, which `js/runtime.js` describes.
pub(crate) fn install<'js>(ctx: &Ctx<'js>, native: &Object<'js>, shared: &Shared) -> Result<()> {
    native.set("copy", Function::new(ctx.clone(), |value: Value<'js>| copy(value, 0))?)?;

    let shared = shared.clone();
    let conclude = move |object: Object<'js>,
                         array: Object<'js>,
                         set_timeless: Function<'js>,
                         watcher: Option<Function<'js>>,
                         evolvers: Object<'js>,
                         decision: Value<'js>,
                         state: Value<'js>| {
        let ctx = state.ctx().clone();
        let Some(parts) = parts_of(decision, &object, &evolvers)? else { return Ok(Value::new_undefined(ctx)) };
        let selection = ctx.userdata();
        conclude(Writer::new(object, array, watcher, selection.as_deref()), parts, state, &set_timeless, &shared)
    };
    native.set("conclude", Function::new(ctx.clone(), conclude)?)
}

/// Copies a value that `JSON.parse` has just returned, which costs less than parsing it again. `None` if it is too deep.
fn copy(value: Value<'_>, depth: usize) -> Result<Option<Value<'_>>> {
    if !value.is_object() {
        return Ok(Some(value));
    }
    if depth > DEPTH_MAX {
        return Ok(None);
    }

    // Assigning the members would call the setters of prototypes.
    let (ctx, ordinary) = (value.ctx().clone(), |member| Property::from(member).writable().enumerable().configurable());
    if value.is_array() {
        let made = Array::new(ctx)?;
        for (index, item) in (0_u32..).zip(Array::from_value(value)?.iter()) {
            let Some(item) = copy(item?, depth + 1)? else { return Ok(None) };
            made.prop(index, ordinary(item))?;
        }
        return Ok(Some(made.into_value()));
    }
    let made = Object::new(ctx)?;
    for member in Object::from_value(value)?.props::<Atom<'_>, Value<'_>>() {
        let (name, member) = member?;
        let Some(member) = copy(member, depth + 1)? else { return Ok(None) };
        made.prop(name, ordinary(member))?;
    }
    Ok(Some(made.into_value()))
}

/// `None` unless the decision is ordinary. `plain` is the prototype of plain objects.
fn parts_of<'js>(decision: Value<'js>, plain: &Object<'js>, evolvers: &Object<'js>) -> Result<Option<Parts<'js>>> {
    let Some([events, reply]) = members_of(decision, plain, ["events", "reply"])? else { return Ok(None) };
    let Some(events) = events.as_array().filter(|events| !events.is_proxy()) else { return Ok(None) };
    if events.as_object().get::<_, Value<'js>>(PredefinedAtom::Length)?.as_int() != Some(1) {
        return Ok(None);
    }

    let Some([event_type, data]) = members_of(events.get(0)?, plain, ["type", "data"])? else { return Ok(None) };
    if !event_type.is_string() {
        return Ok(None);
    }
    let evolver = evolvers.get::<_, Value<'js>>(event_type.clone())?.into_function();
    Ok(evolver.map(|evolver| Parts { event_type, data, reply, evolver }))
}

/// The two members with these names. `None` unless the value is a plain object that has no others.
fn members_of<'js>(value: Value<'js>, plain: &Object<'js>, names: [&str; 2]) -> Result<Option<[Value<'js>; 2]>> {
    let Some(object) = value.into_object().filter(|object| !object.is_proxy()) else { return Ok(None) };
    if object.get_prototype().as_ref() != Some(plain) {
        return Ok(None);
    }

    let [first, second] = names.map(|name| Atom::from_str(object.ctx().clone(), name));
    let (first, second) = (first?, second?);
    for name in object.own_keys::<Atom<'js>>(Filter::new().string()) {
        let name = name?;
        if name != first && name != second {
            return Ok(None);
        }
    }
    Ok(Some([object.get(first)?, object.get(second)?]))
}

fn conclude<'js>(
    mut writer: Writer<'_, 'js>,
    Parts { event_type, data, reply, evolver }: Parts<'js>,
    state: Value<'js>,
    set_timeless: &Function<'js>,
    shared: &Shared,
) -> Result<Value<'js>> {
    let ctx = state.ctx().clone();
    writer.add("\n");
    if data.is_undefined() {
        writer.add("{}");
    } else if !writer.value(data, 0)? {
        return Ok(Value::new_undefined(ctx));
    }
    let event = 1..writer.json.len();

    let data = ctx.json_parse(&writer.json[event.clone()])?;
    set_timeless.call::<_, ()>((true,))?;
    let returned: Value<'js> = evolver.call((state.clone(), data))?;
    let evolved = if returned.is_undefined() { state } else { returned };
    writer.add("\n");
    let is_written = writer.value(evolved.clone(), 0)?;
    let must_repeat: bool = set_timeless.call((false,))?;

    let lines = writer.json.len();
    if !is_written || must_repeat || !write_head(&mut writer, event_type.clone(), reply.clone())? {
        return List((event_type, std::str::from_utf8(&writer.json[event])?, evolved, reply)).into_js(&ctx);
    }
    writer.json.rotate_left(lines);
    shared.lock().output = Some(String::from_utf8(writer.json)?);
    Ok(Value::new_null(ctx))
}

/// The first line of the output. It is written last, as in JavaScript, because `evolve` may change an object in the reply.
fn write_head<'js>(writer: &mut Writer<'_, 'js>, event_type: Value<'js>, reply: Value<'js>) -> Result<bool> {
    writer.add(r#"{"types":["#);
    let mut is_written = writer.value(event_type, 2)?;
    writer.add("]");
    if !reply.is_undefined() {
        writer.add(r#","reply":"#);
        is_written &= writer.value(reply, 1)?;
    }
    writer.add("}");
    Ok(is_written)
}
