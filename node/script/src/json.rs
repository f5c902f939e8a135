//! Checks and writes JSON in one pass. It gives up on anything unusual, which `js/shared.js` then writes or explains, so it has no
//! rule of its own: its text is that of `JSON.stringify`.

use rquickjs::atom::PredefinedAtom;
use rquickjs::{Atom, Coerced, Ctx, Filter, Function, Object, Result, Type, Value};

/// As in `js/shared.js`.
const DEPTH_MAX: usize = 100;
/// No script is interrupted in here, so a longer text is left to JavaScript.
const BYTES_MAX: usize = 2 * 1024 * 1024;
/// 2⁵³ − 1.
const SAFE_MAX: f64 = 9_007_199_254_740_991.0;

struct Writer<'js> {
    /// The prototypes of plain objects and of arrays.
    object: Object<'js>,
    array: Object<'js>,
    /// Gets each array and object.
    watcher: Option<Function<'js>>,
    json: Vec<u8>,
}

pub(crate) fn install<'js>(ctx: &Ctx<'js>, native: &Object<'js>) -> Result<()> {
    native.set("write", Function::new(ctx.clone(), write)?)?;
    native.set("countKeys", Function::new(ctx.clone(), |object: Object<'js>| count(&object, Filter::default()))?)?;
    let count_own = |object: Object<'js>| count(&object, Filter::new().string().symbol());
    native.set("countOwnKeys", Function::new(ctx.clone(), count_own)?)
}

/// Counts keys without making a value of each, which `Object::len` and JavaScript would do.
fn count<'js>(object: &Object<'js>, filter: Filter) -> usize {
    object.own_keys::<Atom<'js>>(filter).len()
}

/// `depth` is that of the value in the whole text.
fn write<'js>(
    object: Object<'js>,
    array: Object<'js>,
    value: Value<'js>,
    depth: usize,
    watcher: Option<Function<'js>>,
) -> Result<Option<String>> {
    let mut writer = Writer { object, array, watcher, json: Vec::with_capacity(256) };
    Ok(if writer.value(&value, depth)? { String::from_utf8(writer.json).ok() } else { None })
}

/// Each method returns false to give up.
impl<'js> Writer<'js> {
    fn value(&mut self, value: &Value<'js>, depth: usize) -> Result<bool> {
        if let Some(object) = value.as_object() {
            if depth > DEPTH_MAX || value.is_proxy() || object.contains_key(PredefinedAtom::ToJSON)? {
                return Ok(false);
            }
            if let Some(watcher) = &self.watcher {
                watcher.call::<_, ()>((object.clone(),))?;
            }
            return match object.get_prototype() {
                Some(prototype) if value.is_array() => Ok(prototype == self.array && self.items(object, depth)?),
                Some(prototype) => Ok(prototype == self.object && self.members(object, depth)?),
                None => Ok(false),
            };
        }
        if let Some(text) = value.as_string() {
            return self.text(text.clone());
        }
        match (value.type_of(), value.as_number()) {
            (Type::Null, _) => self.json.extend_from_slice(b"null"),
            (Type::Bool, _) if value.as_bool() == Some(true) => self.json.extend_from_slice(b"true"),
            (Type::Bool, _) => self.json.extend_from_slice(b"false"),
            (_, Some(number)) if number.abs() <= SAFE_MAX && number.fract() == 0.0 => {
                return Ok(serde_json::to_writer(&mut self.json, &(number as i64)).is_ok());
            }
            (_, Some(number)) if number.abs() <= SAFE_MAX => {
                self.json.extend_from_slice(value.get::<Coerced<String>>()?.0.as_bytes());
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    fn items(&mut self, array: &Object<'js>, depth: usize) -> Result<bool> {
        let length = array.get::<_, Value<'js>>(PredefinedAtom::Length)?.as_int();
        let Some(length) = length.map(i32::cast_unsigned) else { return Ok(false) };
        self.json.push(b'[');
        for index in 0..length {
            self.json.extend((index > 0).then_some(b','));
            if !self.value(&array.get::<_, Value<'js>>(index)?, depth + 1)? || self.json.len() > BYTES_MAX {
                return Ok(false);
            }
        }
        self.json.push(b']');
        // Any further key is a name, which JSON would lose.
        Ok(count(array, Filter::default()) == length as usize)
    }

    fn members(&mut self, object: &Object<'js>, depth: usize) -> Result<bool> {
        self.json.push(b'{');
        let start = self.json.len();
        for member in object.props::<rquickjs::String<'js>, Value<'js>>() {
            let (name, value) = member?;
            if value.is_undefined() {
                continue;
            }
            self.json.extend((self.json.len() > start).then_some(b','));
            if !self.text(name)? {
                return Ok(false);
            }
            self.json.push(b':');
            if !self.value(&value, depth + 1)? || self.json.len() > BYTES_MAX {
                return Ok(false);
            }
        }
        self.json.push(b'}');
        Ok(true)
    }

    /// Half of a surrogate pair is no UTF-8.
    fn text(&mut self, text: rquickjs::String<'js>) -> Result<bool> {
        let bytes = text.to_cstring()?;
        Ok(std::str::from_utf8(bytes.as_bytes()).is_ok_and(|text| serde_json::to_writer(&mut self.json, text).is_ok()))
    }
}
