package oldconf

import (
	"cmp"
	"encoding/json"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/wording"
)

// value is a node in a parsed configuration file or JWT, with its location. Its children are wrapped only on demand,
// because variables that refer to each other can expand to a huge tree.
type value struct {
	key        string // as written; an item of a list has the list's key
	file       string
	line       int // 0 in a JWT
	raw        any
	isVariable bool // another value refers to it
}

// parsedValue is what the parser of nats-server returns for a value.
type parsedValue interface {
	Value() any
	Line() int
	SourceFile() string
	IsUsedVariable() bool
}

// child wraps raw, a field or list item of v. Only values from a configuration file have a location of their own.
func (v value) child(key string, raw any) value {
	if parsed, ok := raw.(parsedValue); ok {
		file := cmp.Or(parsed.SourceFile(), v.file)
		return value{key: key, file: file, line: parsed.Line(), raw: parsed.Value(), isVariable: parsed.IsUsedVariable()}
	}
	return value{key: key, file: v.file, line: v.line, raw: raw}
}

// location returns FILE:LINE, or just the file for a value in a JWT.
func (v value) location() string {
	if v.line == 0 {
		return v.file
	}
	return fmt.Sprintf("%s:%d", v.file, v.line)
}

// lowerKey returns the key in lower case, because nats-server ignores the case of setting names.
func (v value) lowerKey() string { return strings.ToLower(v.key) }

func (v value) isBlock() bool {
	_, ok := v.raw.(map[string]any)
	return ok
}

// get returns a field of a JWT's object. Its raw is nil if there is none.
func (v value) get(key string) value {
	block, _ := v.raw.(map[string]any)
	return v.child(key, block[key])
}

// reader builds an Installation from a configuration file and JWTs. Its methods return zero values for invalid input,
// and keep the first error in err.
type reader struct {
	Installation
	err error
	now time.Time

	unsetVariables map[string]string // maps each placeholder to the name of the undefined variable
	jwts           []claims          // the newest JWT of each operator, account and user
	jwtIndex       map[jwtKey]int    // index in jwts
	olderJWTs      []claims          // superseded JWTs

	valuesRead       int // see countValues
	nestedValueCount int // how many values flagUnknownKeysIn has visited

	systemAccountID string // the ID of the system account
	isOperatorMode  bool
	hasAuthBlock    bool
	hasVerifyAndMap bool
	noAuthUser      string
	listenHost      string   // empty: all interfaces
	monitorHosts    []string // an empty string means listenHost
}

func newReader(now time.Time) *reader {
	r := &reader{now: now, unsetVariables: map[string]string{}, jwtIndex: map[jwtKey]int{}}
	r.accountsByID = map[string]*Account{}
	return r
}

// fail records an error at v's location, unless there is an earlier error.
func (r *reader) fail(v value, format string, args ...any) {
	if r.err == nil {
		r.err = bus.E(bus.Invalid, "%s: %s", v.location(), fmt.Sprintf(format, args...))
	}
}

// failType records that v doesn't have the expected type. It never quotes the value, which may be a secret.
func (r *reader) failType(v value, expected string) {
	if !r.failIfUnset(v) {
		r.fail(v, "setting %s must be %s", wording.Quote(v.key), expected)
	}
}

// failIfUnset reports whether v is the placeholder for an undefined variable, and records an error if so.
func (r *reader) failIfUnset(v value) bool {
	text, _ := v.raw.(string)
	name, isUnset := r.unsetVariables[text]
	if isUnset && r.err == nil {
		r.err = bus.E(bus.Invalid, "%s: the plan needs the variable %s, which isn't set in the environment or earlier in this file",
			v.location(), wording.Quote(name)).WithHint("export the variable with the value that the old server uses. " +
			"Variables for passwords and tokens aren't needed")
	}
	return isUnset
}

// fields returns the fields of a block in source order. It records an error if v is present but isn't a block.
func (r *reader) fields(v value) (fields []value) {
	block, ok := v.raw.(map[string]any)
	if !ok && v.raw != nil {
		r.failType(v, "a block in { }")
	}

	if !r.countValues(v, len(block)) {
		return nil
	}
	for key, raw := range block {
		fields = append(fields, v.child(key, raw))
	}
	slices.SortFunc(fields, func(a, b value) int {
		return cmp.Or(cmp.Compare(a.file, b.file), cmp.Compare(a.line, b.line), cmp.Compare(a.key, b.key))
	})
	return fields
}

// items returns the items of a list, or any other value as a list of one.
func (r *reader) items(v value) (items []value) {
	list, ok := v.raw.([]any)
	if !ok && v.raw != nil {
		return []value{v}
	}
	if !r.countValues(v, len(list)) {
		return nil
	}
	items = slices.Grow(items, len(list))
	for _, raw := range list {
		items = append(items, v.child(v.key, raw))
	}
	return items
}

// text returns v as a string, or "" if it is absent. It records an error if v has another type or is an undefined
// variable.
func (r *reader) text(v value) string {
	text, ok := v.raw.(string)
	if !ok && v.raw != nil {
		r.failType(v, "text")
	}
	if r.failIfUnset(v) {
		return ""
	}
	return text
}

func (r *reader) texts(v value) (texts []string) {
	for _, item := range r.items(v) {
		texts = append(texts, r.text(item))
	}
	return texts
}

// number returns v as an integer, or 0 if it is absent. It also accepts a quoted size such as "10G", whose suffix
// nats-server takes as a power of 1024. For anything else, it records an error.
func (r *reader) number(v value) int64 {
	switch raw := v.raw.(type) {
	case nil:
		return 0
	case int64:
		return raw
	case json.Number:
		if n, err := raw.Int64(); err == nil {
			return n
		}
	case string:
		for i, suffix := range []string{"K", "M", "G", "T"} {
			digits, hasSuffix := strings.CutSuffix(raw, suffix)

			// Limit the number to 23 bits, so that even the 40-bit shift for "T" can't overflow.
			if n, err := strconv.ParseInt(digits, 10, 23); hasSuffix && err == nil {
				return n << (10 * (i + 1))
			}
		}
	}

	r.failType(v, "a whole number, or a size such as 10GB")
	return 0
}

// limit is like number, but returns 0 for nats-server's -1, which means no limit.
func (r *reader) limit(v value) int64 { return max(r.number(v), 0) }

// duration returns v as a duration, or records an error if it isn't one. A plain number means seconds.
func (r *reader) duration(v value) time.Duration {
	if seconds, ok := v.raw.(int64); ok {
		return time.Duration(seconds) * time.Second
	}
	text, _ := v.raw.(string)
	d, err := time.ParseDuration(text)
	if err != nil {
		r.failType(v, `a duration in quotes, such as "2m"`)
	}
	return d
}

// isEnabled returns the value of an on/off setting, which is a boolean or one of the words enable(d) and disable(d). An
// absent setting is off. For anything else, it records an error.
func (r *reader) isEnabled(v value) bool {
	if on, ok := v.raw.(bool); ok || v.raw == nil {
		return on
	}
	text, _ := v.raw.(string)
	word := strings.TrimSuffix(strings.ToLower(text), "d")
	if word != "enable" && word != "disable" {
		r.failType(v, "true or false")
	}
	return word == "enable"
}

// flagKnownSetting records a setting for which Installation has no field, so that the plan can report it. It skips a
// setting whose value is false. account is the ID of the account that the setting belongs to, or "".
func (r *reader) flagKnownSetting(v value, name, account string) {
	if v.raw != false {
		r.Settings = append(r.Settings, Setting{Name: name, At: v.location(), Account: account})
		r.flagUnknownKeysIn(v, name, account)
	}
}

// flagUnhandledSetting records a field that the caller doesn't handle, under the name prefix+key, so that the plan can
// report it. The field is marked as unknown unless it is in the space-separated knownNames. An unknown field is skipped
// if another setting refers to it as a $variable, because it then just defines that variable.
func (r *reader) flagUnhandledSetting(v value, prefix, knownNames, account string) {
	switch {
	case slices.Contains(strings.Fields(knownNames), v.lowerKey()):
		r.flagKnownSetting(v, prefix+v.lowerKey(), account)
	case !v.isVariable:
		r.Settings = append(r.Settings, Setting{Name: prefix + bus.RedactSecrets(v.key), At: v.location(), Account: account, Unknown: true})
	}
}
