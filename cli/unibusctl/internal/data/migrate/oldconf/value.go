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
	"unibus.internal/cli/unibusctl/internal/term"
)

// value is a value of a configuration or of a JWT. Its parts are wrapped only on demand, because variables that refer to each
// other can stand for a huge tree.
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

func (v value) child(key string, raw any) value {
	if parsed, ok := raw.(parsedValue); ok {
		file := cmp.Or(parsed.SourceFile(), v.file)
		return value{key: key, file: file, line: parsed.Line(), raw: parsed.Value(), isVariable: parsed.IsUsedVariable()}
	}
	return value{key: key, file: v.file, line: v.line, raw: raw}
}

func (v value) at() string {
	if v.line == 0 {
		return v.file
	}
	return fmt.Sprintf("%s:%d", v.file, v.line)
}

// name returns the key as nats-server compares it.
func (v value) name() string { return strings.ToLower(v.key) }

func (v value) isBlock() bool {
	_, ok := v.raw.(map[string]any)
	return ok
}

// get returns a field of a JWT's object. Its raw is nil if there is none.
func (v value) get(key string) value {
	block, _ := v.raw.(map[string]any)
	return v.child(key, block[key])
}

// reader fills an Installation. Its methods return zero values for what is wrong, and err keeps the first such mistake.
type reader struct {
	Installation
	err error
	now time.Time

	unset     map[string]string // the names of the variables without a value, by the text that stands in for each
	jwts      []claims
	jwtAt     map[jwtKey]int // indexes jwts
	olderJWTs []claims

	innerValues int // how many recordUnknownNested has seen

	system          string // the ID of the system account
	isOperatorMode  bool
	hasAuthBlock    bool
	mapsCertificate bool
	noAuthUser      string
	host            string   // on which the server listens; empty: all
	monitorHosts    []string // empty texts stand for host
}

func newReader(now time.Time) *reader {
	r := &reader{now: now, unset: map[string]string{}, jwtAt: map[jwtKey]int{}}
	r.accountsByID = map[string]*Account{}
	return r
}

func (r *reader) fail(v value, format string, args ...any) {
	if r.err == nil {
		r.err = bus.E(bus.Invalid, "%s: %s", v.at(), fmt.Sprintf(format, args...))
	}
}

// failType reports that v is not what its place needs. It never quotes v.
func (r *reader) failType(v value, expected string) {
	if !r.failIfUnset(v) {
		r.fail(v, "setting %s must be %s", term.Quote(v.key), expected)
	}
}

func (r *reader) failIfUnset(v value) bool {
	text, _ := v.raw.(string)
	name, isUnset := r.unset[text]
	if isUnset && r.err == nil {
		r.err = bus.E(bus.Invalid, "%s: the plan needs the variable %s, which isn't set in the environment or earlier in this file",
			v.at(), term.Quote(name)).WithHint("export the variable with the value that the old server uses. " +
			"Variables for passwords and tokens aren't needed")
	}
	return isUnset
}

// fields returns the fields of a block, in the order of their lines.
func (r *reader) fields(v value) (fields []value) {
	block, ok := v.raw.(map[string]any)
	if !ok && v.raw != nil {
		r.failType(v, "a block in { }")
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
	for _, raw := range list {
		items = append(items, v.child(v.key, raw))
	}
	return items
}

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

// number returns an integer. It also reads a size in quotes, such as "10G", in which nats-server takes the
// letter as a power of 1024.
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

// duration returns a duration. A plain number means seconds.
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

func (r *reader) isOn(v value) bool {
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

// note records a setting that Installation does not model, so that the plan can report it. It skips one that is switched off.
func (r *reader) note(v value, name, account string) {
	if v.raw != false {
		r.Settings = append(r.Settings, Setting{Name: name, At: v.at(), Account: account})
		r.recordUnknownNested(v, name, account)
	}
}

// noteOther records a field of the block called prefix. The field is marked as unknown unless its name is among the words of
// known, or it defines a variable that is in use.
func (r *reader) noteOther(v value, prefix, known, account string) {
	switch {
	case slices.Contains(strings.Fields(known), v.name()):
		r.note(v, prefix+v.name(), account)
	case !v.isVariable:
		r.Settings = append(r.Settings, Setting{Name: prefix + bus.RedactSecrets(v.key), At: v.at(), Account: account, Unknown: true})
	}
}
