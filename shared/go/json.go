package berth

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"reflect"
	"strings"
	"time"
	"unicode/utf8"
)

// List is a slice that is written as [] if it is nil, because a command's schema would refuse null.
type List[T any] []T

// Map is a map that is written as {} if it is nil.
type Map[T any] map[string]T

// MarshalJSON implements [json.Marshaler].
func (l List[T]) MarshalJSON() ([]byte, error) {
	if l == nil {
		return []byte("[]"), nil
	}
	return json.Marshal([]T(l))
}

// MarshalJSON implements [json.Marshaler].
func (m Map[T]) MarshalJSON() ([]byte, error) {
	if m == nil {
		return []byte("{}"), nil
	}
	return json.Marshal(map[string]T(m))
}

// Some sets a command's field that is both optional and nullable. Nil leaves such a field out.
func Some[T any](value T) **T {
	pointer := &value
	return &pointer
}

// Null sends null in such a field.
func Null[T any]() **T { return new(*T) }

// TimeText writes a time as bodies and conditions have it: in UTC and with a fixed length, so that texts are in the order of time.
func TimeText(t time.Time) string { return t.UTC().Format("2006-01-02T15:04:05.000000Z") }

// encode is [json.Marshal] with [TimeText] for each time. It refuses text that encoding/json would alter.
func encode(value any) ([]byte, error) {
	data, err := json.Marshal(value)
	if err != nil {
		return nil, err
	}
	spellings, isValid := []string{}, utf8.Valid(data)
	walk(reflect.ValueOf(value), map[reflect.Value]bool{}, func(part reflect.Value) {
		if part.Kind() == reflect.String {
			isValid = isValid && utf8.ValidString(part.String())
		} else if part.IsValid() && part.Type() == reflect.TypeFor[time.Time]() {
			t := part.Interface().(time.Time)
			spellings = append(spellings, `"`+t.Format(time.RFC3339Nano)+`"`, `"`+TimeText(t)+`"`)
		}
	})
	if !isValid {
		return nil, errors.New("it has text that is not valid UTF-8")
	}
	return []byte(strings.NewReplacer(spellings...).Replace(string(data))), nil
}

// walk visits a value and all its parts, including the keys of maps.
func walk(value reflect.Value, seen map[reflect.Value]bool, visit func(reflect.Value)) {
	visit(value)
	switch kind := value.Kind(); {
	case (kind == reflect.Pointer || kind == reflect.Interface) && !seen[value]:
		seen[value] = true
		walk(value.Elem(), seen, visit)
	case kind == reflect.Slice || kind == reflect.Array || kind == reflect.Map:
		for key, item := range value.Seq2() {
			walk(key, seen, visit)
			walk(item, seen, visit)
		}
	case kind == reflect.Struct:
		for _, field := range reflect.VisibleFields(value.Type()) {
			if item, err := value.FieldByIndexErr(field.Index); err == nil && field.IsExported() && field.Tag.Get("json") != "-" {
				walk(item, seen, visit)
			}
		}
	}
}

// DecodeEvent serves generated types. It sets the field of T whose "berth" tag is the event's type, if the event has this kind.
func DecodeEvent[T any](event Event, kind string) (T, error) {
	var forms T
	if event.Kind != kind {
		return forms, nil
	}
	if _, err := setForm(&forms, event.Type, event.Data); err != nil {
		return forms, fmt.Errorf("berth: event %d of %s/%s does not fit its type; read it with upcast: %w", event.Version, kind, event.ID, err)
	}
	return forms, nil
}

// UnmarshalUnion serves generated types. It sets the field of union whose "berth" tag is the member named tag, or else Unknown.
func UnmarshalUnion(data []byte, union any, tag string) error {
	var members map[string]json.RawMessage
	if err := json.Unmarshal(data, &members); err != nil || members == nil {
		return err
	}
	fields := reflect.ValueOf(union).Elem()
	fields.SetZero()
	var name string
	if decode(members[tag], &name) == nil {
		if isKnown, err := setForm(union, name, data); isKnown {
			return err
		}
	}
	fields.FieldByName("Unknown").SetBytes(bytes.Clone(data))
	return nil
}

// MarshalUnion serves generated types. It writes the one field of union that is set, with its "berth" tag as the member named tag.
func MarshalUnion(union any, tag string) ([]byte, error) {
	fields := reflect.ValueOf(union)
	var set []int
	for i := range fields.NumField() {
		if !fields.Field(i).IsNil() {
			set = append(set, i)
		}
	}
	if len(set) != 1 {
		return nil, fmt.Errorf("exactly one field of %T must be set, and not %d", union, len(set))
	}
	data, err := json.Marshal(fields.Field(set[0]).Interface())
	name := fields.Type().Field(set[0]).Tag.Get("berth")
	if err != nil || name == "" {
		return data, err
	}
	members := map[string]any{}
	if err := decode(data, &members); err != nil {
		return nil, err
	}
	members[tag] = name
	return json.Marshal(members)
}

func setForm(forms any, name string, data []byte) (isKnown bool, err error) {
	fields := reflect.ValueOf(forms).Elem()
	for i := range fields.NumField() {
		if field := fields.Type().Field(i); name != "" && field.Tag.Get("berth") == name {
			fields.Field(i).Set(reflect.New(field.Type.Elem()))
			return true, decode(data, fields.Field(i).Interface())
		}
	}
	return false, nil
}

// decode leaves the value alone if there is no data. A number in an interface becomes a [json.Number], which keeps its digits.
func decode(data []byte, value any) error {
	if data == nil {
		return nil
	}
	decoder := json.NewDecoder(bytes.NewReader(data))
	decoder.UseNumber()
	return decoder.Decode(value)
}

// decodeWith requires a member that tells Berth's answer from that of another server at the address.
func decodeWith(data []byte, member string, value any) error {
	if !bytes.Contains(data, []byte(`"`+member+`"`)) {
		return fmt.Errorf("it has no member %q", member)
	}
	return decode(data, value)
}
