//! Gives scripts a large state as text that stays in Rust. `js/drafts.js` asks for the parts that a script touches.

use std::sync::Arc;

use bytes::Bytes;
use rquickjs::convert::List;
use rquickjs::{Ctx, Exception, Function, IntoJs, Object, Result, Value};

use berth_node_entity::script::outline::{LARGE_BYTES, Member, Members, Outline};
use berth_node_entity::script::patch;

use crate::machine::MEMORY_BYTES_MAX;

/// An array or object with less text than this is parsed at once, because a draft of it would cost more.
const TINY_BYTES: usize = 32;
/// A draft costs about as much as parsing and writing this many values, or this much text.
const VALUES_PER_DRAFT: usize = 12;
const BYTES_PER_DRAFT: usize = 512;

/// Returns a string, or for a large state the object that `js/drafts.js` calls `Text`.
pub(crate) fn state<'js>(ctx: &Ctx<'js>, json: &str) -> Result<Value<'js>> {
    let outline = (json.len() >= LARGE_BYTES).then(|| Outline::new(json.to_owned().into())).flatten();
    outline.map_or_else(|| json.into_js(ctx), |outline| text(ctx, Arc::new(outline)))
}

pub(crate) fn text<'js>(ctx: &Ctx<'js>, outline: Arc<Outline>) -> Result<Value<'js>> {
    text_from(ctx, outline.clone(), outline)
}

/// `origin` is the state from which a series of patches has made this one.
fn text_from<'js>(ctx: &Ctx<'js>, origin: Arc<Outline>, outline: Arc<Outline>) -> Result<Value<'js>> {
    let text = Object::new(ctx.clone())?;
    text.set("bytes", outline.json().len())?;
    text.set("isArray", outline.json().starts_with(b"["))?;

    let own = outline.clone();
    let find = move |ctx: Ctx<'js>, start: usize, end: usize, key: Value<'js>| {
        let members = members(&ctx, &own, start, end)?;
        let found = match key.as_string() {
            Some(name) => members.named(name.to_string()?.as_bytes()),
            None => members.get(key.get()?),
        };
        found.map(|member| described(&ctx, &member, end - start >= LARGE_BYTES)).transpose()
    };
    text.set("find", Function::new(ctx.clone(), find)?)?;

    let own = outline.clone();
    let last = move |ctx: Ctx<'js>, start: usize, end: usize| -> Result<_> {
        let members = members(&ctx, &own, start, end)?;
        let name = members.all().next_back().map(|member| String::from_utf8_lossy(member.name()).into_owned());
        Ok(List((members.count(), name)))
    };
    text.set("last", Function::new(ctx.clone(), last)?)?;

    let own = outline.clone();
    let open = move |ctx: Ctx<'js>, start: usize, end: usize| match own.json().get(start..end) {
        Some(small) if small.len() < LARGE_BYTES => ctx.json_parse([b"[", small, b"]"].concat()),
        _ => ctx.json_parse(shallow(&members(&ctx, &own, start, end)?)),
    };
    text.set("open", Function::new(ctx.clone(), open)?)?;

    let own = outline.clone();
    let parse = move |ctx: Ctx<'js>, start: usize, end: usize| {
        let is_simple = are_simple(&members(&ctx, &own, start, end)?);
        own.json().get(start..end).filter(|_| is_simple).map(|json| ctx.json_parse(json)).transpose()
    };
    text.set("parse", Function::new(ctx.clone(), parse)?)?;

    let own = outline.clone();
    let compare = move |ctx: Ctx<'js>, start: usize, end: usize, json: String| {
        let old = members(&ctx, &own, start, end)?;
        let json = Bytes::from(json);
        let patch = Outline::new(json.clone()).and_then(|new| Some(patch::between(&old, &new.members(0..json.len())?)));
        std::str::from_utf8(patch.as_deref().unwrap_or(&json))?.into_js(&ctx)
    };
    text.set("compare", Function::new(ctx.clone(), compare)?)?;

    let (first, own) = (origin.clone(), outline.clone());
    let changes = move |ctx: Ctx<'js>, old_start: usize, old_end: usize, start: usize, end: usize| -> Result<_> {
        let (old, new) = (members(&ctx, &first, old_start, old_end)?, members(&ctx, &own, start, end)?);
        let [removed, added] = old.differences(&new);
        Ok(List((listed(&ctx, &old, &removed)?, listed(&ctx, &new, &added)?)))
    };
    text.set("changes", Function::new(ctx.clone(), changes)?)?;

    let patched = move |ctx: Ctx<'js>, line: String| {
        let pieces = patch::pieces(outline.json(), &line).ok_or_else(|| misplaced(&ctx))?;
        if pieces.iter().map(|piece| piece.len()).sum::<usize>() > MEMORY_BYTES_MAX {
            return Err(rquickjs::Error::Allocation);
        }
        match outline.patched(pieces.concat().into(), &line) {
            Some(after) => text_from(&ctx, origin.clone(), Arc::new(after)),
            None => std::str::from_utf8(&pieces.concat())?.into_js(&ctx),
        }
    };
    text.set("patched", Function::new(ctx.clone(), patched)?)?;
    Ok(text.into_value())
}

fn members<'a>(ctx: &Ctx<'_>, outline: &'a Outline, start: usize, end: usize) -> Result<Members<'a>> {
    outline.members(start..end).ok_or_else(|| misplaced(ctx))
}

fn misplaced(ctx: &Ctx<'_>) -> rquickjs::Error {
    Exception::throw_range(ctx, "the state has no such part")
}

/// Where the member begins, where its value begins and ends, whether that is an array, and the value unless it gets a draft.
/// Only the members of large containers do, so a script that visits everything makes few proxies.
fn described<'js>(ctx: &Ctx<'js>, member: &Member<'_>, is_in_large: bool) -> Result<Value<'js>> {
    let (json, place) = (member.value(), member.place());
    let value = (!is_in_large || !gets_draft(json)).then(|| ctx.json_parse(json)).transpose()?;
    List((member.start, place.start, place.end, json.starts_with(b"["), value)).into_js(ctx)
}

/// The key and the description of each of these members. Only the large ones get drafts.
fn listed<'js>(ctx: &Ctx<'js>, members: &Members<'_>, indexes: &[usize]) -> Result<Vec<Value<'js>>> {
    let entry = |(index, member): (&usize, Member<'_>)| {
        let key = if members.is_array() { index.to_string().into_js(ctx)? } else { ctx.json_parse(member.name())? };
        List((key, described(ctx, &member, member.value().len() >= LARGE_BYTES)?)).into_js(ctx)
    };
    indexes.iter().filter_map(|index| Some((index, members.get(*index)?))).map(entry).collect()
}

fn gets_draft(json: &[u8]) -> bool {
    json.len() >= TINY_BYTES && matches!(json[0], b'[' | b'{')
}

/// True if parsing all members costs less than the drafts that they would get. Commas stand for values, also those in texts.
#[expect(clippy::naive_bytecount, reason = "the members are short")]
fn are_simple(members: &Members<'_>) -> bool {
    let drafts = members.all().filter(|member| gets_draft(member.value())).count();
    let lengths = || members.all().map(|member| member.text.len());
    let values = members.all().map(|member| 1 + member.text.iter().filter(|byte| **byte == b',').count());
    lengths().all(|length| length < LARGE_BYTES)
        && lengths().sum::<usize>() <= drafts * BYTES_PER_DRAFT
        && values.sum::<usize>() <= drafts * VALUES_PER_DRAFT
}

/// A JSON array. Its first item is the container, with its start in place of each value that gets a draft. Each such value then
/// has four items: its key, its start, its end, and whether it is an array.
fn shallow(members: &Members<'_>) -> Vec<u8> {
    let brackets = if members.is_array() { b"[]" } else { b"{}" };
    let (mut json, mut drafts) = (vec![b'[', brackets[0]], Vec::new());
    for (index, member) in members.all().enumerate() {
        json.extend((index > 0).then_some(b','));
        let (value, place) = (member.value(), member.place());
        if !gets_draft(value) {
            json.extend_from_slice(member.text);
            continue;
        }
        json.extend_from_slice(&member.text[..member.text.len() - value.len()]);
        json.extend_from_slice(place.start.to_string().as_bytes());
        let key = if members.is_array() { index.to_string().into() } else { String::from_utf8_lossy(member.name()) };
        drafts.extend_from_slice(format!(",{key},{},{},{}", place.start, place.end, value[0] == b'[').as_bytes());
    }
    [&json[..], &brackets[1..], &drafts[..], b"]"].concat()
}
