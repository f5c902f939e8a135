//! Explains the names in a JSON value that its schema lacks, given that its type reads the value. Pure.
//!
//! Serde refuses an object that has a field twice, under any of its names, and it ignores an unknown member however often
//! that appears. So a member is known if repeating it makes the parser fail. It is an alias of a declared field if the
//! parser accepts that field in its place, but not beside it. All undeclared members are first repeated together, so a
//! value without aliases costs one more parse.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use berth_types::schema::{Forms, Schema};

use crate::access::members;
use crate::json::push_segment;

/// A JSON string that no type uses as a name.
const UNKNOWN_NAME: &str = r#""\u0000""#;

/// A JSON number that a parser can skip, but not read.
const UNREADABLE_VALUE: &str = "1e999";

/// Limit on one name in a path. The sender chooses it, and each member below it repeats it.
const SEGMENT_BYTES_MAX: usize = 64;
/// The estimated memory of an undeclared name, without its path.
const NAME_BYTES: usize = 512;

pub(crate) struct Survey<'a> {
    json: &'a str,
    /// Tells whether the type reads a text.
    reads: &'a dyn Fn(&str) -> bool,
    /// Limit on the further names and edited copies.
    bytes_left: usize,
    /// The undeclared names that are not explained yet.
    waiting: Vec<Name<'a>>,
    /// Their positions in `waiting`.
    positions: BTreeMap<(Vec<*const Value>, Role, Cow<'a, str>), usize>,
    /// Each has the declared names for which it may stand. Only variants with similar contents have several.
    aliases: Vec<(Name<'a>, Vec<&'a str>)>,
    /// The members that the parser accepts twice.
    repeatable: Vec<Name<'a>>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Role {
    /// The name of a field, or of a variant that has content.
    Member,
    /// A text that chooses the variant of the object around it.
    Tag,
    /// A variant without content.
    Value,
}

/// All uses of one undeclared name at one place of the schema.
struct Name<'a> {
    role: Role,
    /// Such as `lines[].gift`.
    path: String,
    /// The forms of the object for a member, and otherwise those of the text.
    forms: Forms<'a>,
    uses: Vec<Use<'a>>,
}

/// Parts of the surveyed text. Unless the name is that of a member, all three are the same.
#[derive(Clone, Copy)]
struct Use<'a> {
    name: &'a str,
    value: &'a str,
    object: &'a str,
}

/// A part of the surveyed text, and its replacement.
type Edit<'a> = (&'a str, String);

/// True if all members are plainly declared. It is quick, and gives up at unions of objects and at references.
pub(crate) fn is_declared(schema: Schema<'_>, value: &Value) -> bool {
    let member = |name: &str| match schema.json().get("properties") {
        Some(_) => schema.property(name),
        None => schema.entries().find(|entry| *entry.json() != false),
    };
    let are_parts_declared = match value {
        Value::Object(all) => all.iter().all(|(name, value)| member(name).is_some_and(|it| is_declared(it, value))),
        Value::Array(all) => {
            all.iter().enumerate().all(|(place, item)| schema.item(place).is_some_and(|it| is_declared(it, item)))
        }
        _ => true,
    };
    are_parts_declared || schema.is_free_form()
}

impl<'a> Survey<'a> {
    /// Returns `None` if its names and edited copies would add up to more than `bytes_max`.
    pub(crate) fn new(
        schema: &'a Value,
        json: &'a str,
        reads: &'a dyn Fn(&str) -> bool,
        bytes_max: usize,
    ) -> Option<Self> {
        let (json, (waiting, positions, aliases, repeatable)) = (json.trim_ascii(), Default::default());
        let mut survey = Self { json, reads, bytes_left: bytes_max, waiting, positions, aliases, repeatable };
        survey.visit(json, &Forms::new(schema), "", Role::Value);

        // The value of an alias is visited once its field is known, and may have further aliases.
        while !survey.waiting.is_empty() {
            survey.positions.clear();
            let names = std::mem::take(&mut survey.waiting);
            let (members, texts): (Vec<_>, Vec<_>) = names.into_iter().partition(|name| name.role == Role::Member);
            texts.into_iter().try_for_each(|text| survey.explain_text(text))?;
            survey.explain_members(members)?;
        }
        survey.narrow_variants()?;
        Some(survey)
    }

    pub(crate) fn has_aliases(&self) -> bool {
        !self.aliases.is_empty()
    }

    /// The value with declared names in the place of its aliases. There are several if an alias may stand for several
    /// variants, and none if the value has no aliases.
    pub(crate) fn readings(&self) -> impl Iterator<Item = String> {
        let count = self.aliases.iter().map(|(_, declared)| declared.len()).max().unwrap_or(0);
        (0..count).map(move |turn| {
            let edits = self.aliases.iter().flat_map(|(name, all)| name.replaced(&quoted(all[turn % all.len()])));
            self.edited(edits.collect())
        })
    }

    /// The paths of the members that have a value and belong to no field, each with the text in which it is hidden.
    pub(crate) fn unknown_members(&self) -> impl Iterator<Item = (&str, String)> {
        let filled = self.repeatable.iter().filter(|name| name.uses.iter().any(|it| it.value != "null"));
        filled.map(|name| (name.path.as_str(), self.edited(name.replaced(UNKNOWN_NAME))))
    }

    /// The JSON Pointers of at most `count_max` members that the type skips; `None` if the limit is reached before any is found.
    pub(crate) fn skipped_members(mut self, count_max: usize) -> Option<Vec<String>> {
        let mut pointers = Vec::new();
        for name in std::mem::take(&mut self.repeatable) {
            // A map accepts a key twice too. If its keys are variants, it refuses an unknown one. If its schema only says
            // that it is an object, it reads the value.
            let edits = match name.forms.fields().is_empty() {
                true => name.uses.iter().map(|it| (it.value, UNREADABLE_VALUE.to_owned())).collect(),
                false => name.replaced(UNKNOWN_NAME),
            };
            match self.accepts(edits) {
                Some(true) => pointers.push(pointer_to(self.json, name.uses[0].value)),
                Some(false) => {}
                None => return (!pointers.is_empty()).then_some(pointers),
            }
            if pointers.len() == count_max {
                break;
            }
        }
        Some(pointers)
    }

    /// Collects the undeclared names in a value. `role` is that of the value if it is a text.
    fn visit(&mut self, json: &'a str, forms: &Forms<'a>, path: &str, role: Role) {
        match json.as_bytes().first() {
            _ if forms.is_empty() || forms.is_free_form() => {}
            Some(b'{') => self.visit_object(json, forms, path),
            Some(b'[') => {
                let (path, mut position) = (format!("{path}[]"), 0);
                members::each(json, |_, item| {
                    let inner = Forms::of(forms.iter().filter_map(|form| form.item(position)));
                    self.visit(item, &inner, &path, Role::Value);
                    position += 1;
                });
            }
            Some(b'"') => {
                let text = members::text(json).unwrap_or_default();
                let allows = |form: Schema<'_>| match form.listed() {
                    Some(values) => values.iter().any(|value| value == &*text),
                    None => form.has_type("string"),
                };
                if !forms.iter().any(allows) && forms.iter().any(|form| form.listed().is_some()) {
                    let place = Vec::from_iter(forms.identity());
                    self.note(place, role, forms, path, Use { name: json, value: json, object: json });
                }
            }
            _ => {}
        }
    }

    fn visit_object(&mut self, object: &'a str, forms: &Forms<'a>, path: &str) {
        let all = members_of(object);
        // A field of one variant may be an alias in another one.
        let has_its_tags = |form: &Schema<'a>| {
            all.iter()
                .all(|(name, it)| tag(*form, name).is_none_or(|tag| members::text(it.value).as_deref() == Some(tag)))
        };
        let fitting: Vec<Schema<'a>> = forms.iter().filter(has_its_tags).collect();
        let is_map = forms.iter().all(|form| form.properties().next().is_none()) && has_entries(forms);

        for (name, member) in &all {
            let segment = &name[..name.floor_char_boundary(SEGMENT_BYTES_MAX)];
            let path = match (is_map, path) {
                (true, _) => format!("{path}[]"),
                (false, "") => segment.to_owned(),
                (false, _) => format!("{path}.{segment}"),
            };
            let declared: Vec<_> = fitting.iter().filter_map(|form| form.property(name)).collect();

            if !declared.is_empty() {
                self.visit(member.value, &Forms::of(declared), &path, Role::Value);
            } else if is_map {
                self.visit(member.value, &forms.member(name), &path, Role::Value);
            } else if forms.iter().any(|form| tag(form, name).is_some()) {
                self.visit(member.value, &forms.member(name), &path, Role::Tag);
            } else {
                let place = forms.iter().chain(fitting.iter().copied()).map(|form| std::ptr::from_ref(form.json()));
                self.note(place.collect(), Role::Member, forms, &path, *member);
            }
        }
    }

    fn note(&mut self, place: Vec<*const Value>, role: Role, forms: &Forms<'a>, path: &str, found: Use<'a>) {
        // The attempt to explain the waiting names then ends the survey.
        if self.bytes_left == 0 && !self.waiting.is_empty() {
            return;
        }

        let key = (place, role, members::text(found.name).unwrap_or_default());
        let position = *self.positions.entry(key).or_insert(self.waiting.len());
        if position == self.waiting.len() {
            self.bytes_left = self.bytes_left.saturating_sub(NAME_BYTES + path.len());
            self.waiting.push(Name { role, path: path.to_owned(), forms: forms.clone(), uses: Vec::new() });
        }
        self.waiting[position].uses.push(found);
    }

    fn explain_text(&mut self, name: Name<'a>) -> Option<()> {
        // If the type takes any text, the schema's list is a limit of its own.
        if self.accepts(name.replaced(UNKNOWN_NAME))? {
            return Some(());
        }

        let listed: Vec<&str> =
            name.forms.iter().filter_map(Schema::listed).flatten().filter_map(Value::as_str).collect();
        let mut declared: Vec<&'a str> = Vec::new();
        if name.role == Role::Tag {
            for tag in listed {
                declared.extend(self.accepts(name.replaced(&quoted(tag)))?.then_some(tag));
            }
        } else {
            // No limit depends on which variant it is, as long as a set gets no duplicate.
            let is_taken = |value: &str| {
                self.aliases.iter().any(|(_, taken)| taken.contains(&value)) || self.json.contains(&quoted(value))
            };
            declared.extend(listed.iter().copied().find(|value| !is_taken(value)).or(listed.first().copied()));
        }

        self.aliases.extend((!declared.is_empty()).then_some((name, declared)));
        Some(())
    }

    /// Halves the members until it has isolated those that the type knows.
    fn explain_members(&mut self, mut names: Vec<Name<'a>>) -> Option<()> {
        if names.is_empty() || self.accepts(names.iter().flat_map(|it| it.repeated_as(it.uses[0].name)).collect())? {
            for name in names {
                if has_entries(&name.forms) {
                    self.visit_values(&name, &name.forms.unnamed());
                } else {
                    self.repeatable.push(name);
                }
            }
            return Some(());
        }
        if names.len() == 1 {
            return self.explain_known_member(names.pop()?);
        }

        let second_half = names.split_off(names.len() / 2);
        self.explain_members(names)?;
        self.explain_members(second_half)
    }

    fn explain_known_member(&mut self, name: Name<'a>) -> Option<()> {
        let present: BTreeSet<_> = members_of(name.uses[0].object).into_iter().map(|(name, _)| name).collect();
        let mut declared = Vec::new();
        for field in name.forms.fields().into_iter().filter(|field| !present.contains(*field)) {
            if !self.accepts(name.repeated_as(&quoted(field)))? && self.accepts(name.replaced(&quoted(field)))? {
                declared.push(field);
            }
        }

        if declared.is_empty() {
            // The schema leaves this field out, or declares it for a variant whose tag is an alias here.
            self.visit_values(&name, &name.forms.member(&members::text(name.uses[0].name).unwrap_or_default()));
        } else {
            let inner = name.forms.iter().flat_map(Schema::properties).filter(|(field, _)| declared.contains(field));
            self.visit_values(&name, &Forms::of(inner.map(|(_, schema)| schema)));
            self.aliases.push((name, declared));
        }
        Some(())
    }

    /// Rules out the variants that no longer read their content once its fields have their declared names.
    fn narrow_variants(&mut self) -> Option<()> {
        let open: Vec<_> = self.aliases.extract_if(.., |(_, declared)| declared.len() > 1).collect();
        let fields = self.aliases.iter().filter(|(name, _)| name.role == Role::Member);
        let certain: Vec<_> = fields.flat_map(|(name, declared)| name.replaced(&quoted(declared[0]))).collect();

        for (name, declared) in open {
            let mut kept: Vec<&'a str> = Vec::new();
            for variant in &declared {
                let edits = [certain.clone(), name.replaced(&quoted(variant))].concat();
                kept.extend(self.accepts(edits)?.then_some(*variant));
            }
            self.aliases.push((name, if kept.is_empty() { declared } else { kept }));
        }
        Some(())
    }

    fn visit_values(&mut self, name: &Name<'a>, forms: &Forms<'a>) {
        for member in &name.uses {
            self.visit(member.value, forms, &name.path, Role::Value);
        }
    }

    /// Tells whether the type reads the edited text; `None` if the limit is reached.
    fn accepts(&mut self, edits: Vec<Edit<'a>>) -> Option<bool> {
        let edited = self.edited(edits);
        self.bytes_left = self.bytes_left.checked_sub(edited.len())?;
        Some((self.reads)(&edited))
    }

    /// Each edit replaces another name, or the value of another undeclared member, so none overlap.
    fn edited(&self, mut edits: Vec<Edit<'a>>) -> String {
        edits.sort_unstable_by_key(|(part, _)| part.as_ptr());
        let (mut edited, mut copied) = (String::with_capacity(self.json.len()), 0);
        for (part, replacement) in edits {
            let start = part.as_ptr().addr() - self.json.as_ptr().addr();
            edited.push_str(&self.json[copied..start]);
            edited.push_str(&replacement);
            copied = start + part.len();
        }
        edited + &self.json[copied..]
    }
}

impl<'a> Name<'a> {
    fn replaced(&self, quoted_name: &str) -> Vec<Edit<'a>> {
        self.uses.iter().map(|it| (it.name, quoted_name.to_owned())).collect()
    }

    /// Puts a copy with this name before each member.
    fn repeated_as(&self, quoted_name: &str) -> Vec<Edit<'a>> {
        self.uses.iter().map(|it| (it.name, format!("{quoted_name}:{},{}", it.value, it.name))).collect()
    }
}

fn members_of(object: &str) -> Vec<(Cow<'_, str>, Use<'_>)> {
    let mut all = Vec::new();
    members::each(object, |name, value| {
        all.extend(name.and_then(|name| Some((members::text(name)?, Use { name, value, object }))));
    });
    all
}

/// The JSON Pointer of `value`, which is a part of `json`.
fn pointer_to<'a>(mut json: &'a str, value: &'a str) -> String {
    let mut pointer = String::new();
    while json.as_ptr() != value.as_ptr() {
        let mut position = 0;
        let mut inner = value;
        members::each(json, |name, member| {
            if member.as_bytes().as_ptr_range().contains(&value.as_ptr()) {
                push_segment(
                    &mut pointer,
                    &name.and_then(members::text).unwrap_or_else(|| position.to_string().into()),
                );
                inner = member;
            }
            position += 1;
        });
        json = inner;
    }
    pointer
}

/// The only text that a form allows in this field.
fn tag<'a>(form: Schema<'a>, field: &str) -> Option<&'a str> {
    form.property(field)?.json()["const"].as_str()
}

/// True for a map, also if it is flattened into a struct.
fn has_entries(forms: &Forms<'_>) -> bool {
    forms.iter().flat_map(Schema::entries).any(|entry| *entry.json() != false)
}

fn quoted(name: &str) -> String {
    Value::from(name).to_string()
}
