package importer

import (
	"bufio"
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"unibus.internal/bus"
	"unibus.internal/bus/change"
	"unibus.internal/cli/unibusctl/term"
)

// Limits of a file. A file that exceeds one is refused, never cut.
const (
	maxDocuments = 1_000_000
	maxLine      = 16 << 10 // bytes; the longest valid document has 3 KiB
	maxRefusals  = 20       // reading stops after so many refused lines
)

// Documents are the parsed lines of a file.
type Documents struct {
	name    string               // of the file
	admins  map[bus.UserKey]bool // users of the file who may become admins here
	users   []user
	rooms   []room
	members []member
}

// line is the number of the document's line, from 1.
type (
	user struct {
		line int
		change.ImportedUser
	}
	room struct {
		line int
		change.ImportedRoom
	}
	member struct {
		line int
		memberID
		role    bus.RoomRole
		removed bool
	}
	memberID struct {
		room bus.RoomID
		user bus.UserKey
	}
)

func (d *Documents) counts() Counts {
	return Counts{Users: len(d.users), Rooms: len(d.rooms), Members: len(d.members)}
}

// refusal says why a line is invalid, or which earlier line it contradicts.
type refusal struct {
	line int
	why  string
}

// openDocuments reads a file; "-" is stdin.
func openDocuments(path string, stdin func() io.Reader) (*Documents, []refusal, error) {
	if path == "-" {
		return readDocuments("stdin", stdin())
	}
	f, err := os.Open(path)
	if err != nil {
		return nil, nil, fmt.Errorf("read the documents: %w", err)
	}
	defer f.Close() //nolint:errcheck // nothing was written
	return readDocuments(path, f)
}

// readDocuments parses a file. It ignores blank lines, because editors add them. Every
// other line gives a document or a refusal.
func readDocuments(name string, from io.Reader) (*Documents, []refusal, error) {
	d := &Documents{name: name}
	from, err := plain(from)
	if err != nil {
		return nil, nil, fmt.Errorf("read %s: %w", name, err)
	}
	var refused []refusal
	lineOf := map[string]int{} // key, handle, room or membership -> the line that has it
	lines := bufio.NewScanner(from)
	lines.Buffer(nil, maxLine)
	n := 0
	for lines.Scan() && len(refused) < maxRefusals {
		n++
		line := bytes.TrimSpace(lines.Bytes())
		if len(line) == 0 {
			continue
		}
		if len(d.users)+len(d.rooms)+len(d.members) == maxDocuments {
			return nil, nil, bus.E(bus.Invalid, "%s has more than %d documents", name, maxDocuments)
		}
		once, wrong := d.add(line, n)
		for _, what := range once {
			if other := lineOf[what]; other > 0 {
				wrong = append(wrong, fmt.Sprintf("%s is on line %d already", what, other))
			}
			lineOf[what] = n
		}
		if len(wrong) > 0 {
			refused = append(refused, refusal{n, strings.Join(wrong, "; ")})
		}
	}
	switch err := lines.Err(); {
	case errors.Is(err, bufio.ErrTooLong):
		refused = append(refused, refusal{n + 1, fmt.Sprintf("it has more than %d bytes", maxLine)})
	case err != nil:
		return nil, nil, fmt.Errorf("read %s: %w", name, err)
	}
	return d, refused, nil
}

// plain returns a file as bus.Text does. It reads only files with marks or in UTF-16
// whole, because a large one comes from a program, which writes neither.
func plain(from io.Reader) (io.Reader, error) {
	in := bufio.NewReader(from)
	if first, _ := in.Peek(2); !slices.ContainsFunc(first, func(b byte) bool { return b == 0 || b >= 0x80 }) {
		return in, nil // an error of Peek comes again
	}
	data, err := io.ReadAll(in)
	return bytes.NewReader(bus.Text(data)), err
}

// add parses line n. wrong lists the errors of the line. once lists its
// identifiers, which no other line may have: if one document says that a key is
// active and another that it is revoked, neither can be trusted.
func (d *Documents) add(line []byte, n int) (once, wrong []string) {
	f, err := fieldsOf(line)
	if err != nil {
		return nil, []string{err.Error()}
	}
	switch text(f, "kind", word("user", "room", "member")) {
	case "user":
		u := user{line: n}
		u.Key = text(f, "sign_pub", bus.ParseUserKey)
		u.Handle = text(f, "handle", bus.ParseHandle)
		u.Role = text(f, "role", bus.ParseRole)
		u.Status = text(f, "status", word(bus.Active, bus.Suspended, bus.Revoked))
		u.ExpiresAt = f.moment("expires_at")
		d.users = append(d.users, u)
		once = []string{"the key " + u.Key.NKey(), "the handle " + string(u.Handle)}
	case "room":
		r := room{line: n}
		r.ID = text(f, "room", bus.ParseRoomID)
		r.Creator = text(f, "creator", bus.ParseUserKey)
		r.Archived = text(f, "status", word(bus.RoomActive, bus.RoomArchived)) == bus.RoomArchived
		r.Durable = f.flag("durable")
		r.Encrypted = f.flag("encrypted")
		r.Description = text(f, "description", bus.ParseDescription)
		if _, given := f.left["restrict_queues"]; given { // optional, because older documents lack it
			r.RestrictQueues = f.flag("restrict_queues")
		}
		d.rooms = append(d.rooms, r)
		once = []string{"the room " + string(r.ID)}
	case "member":
		m := member{line: n}
		m.room = text(f, "room", bus.ParseRoomID)
		m.user = text(f, "sign_pub", bus.ParseUserKey)
		m.role = text(f, "role", bus.ParseRoomRole)
		m.removed = text(f, "status", word(bus.Present, bus.Removed)) == bus.Removed
		d.members = append(d.members, m)
		once = []string{fmt.Sprintf("the member %s of room %s", m.user, m.room)}
	default:
		clear(f.left) // without a valid kind the valid fields are unknown
	}
	for _, name := range slices.Sorted(maps.Keys(f.left)) {
		f.refuse(name, errors.New("unknown field"))
	}
	if len(f.wrong) > 0 {
		return nil, f.wrong
	}
	return once, nil
}

// fields holds the fields of one document that were not taken yet, and the errors
// of the others.
type fields struct {
	left  map[string]any
	wrong []string
}

// fieldsOf parses one flat JSON object. It is stricter than json.Unmarshal, which
// accepts "Role" for "role" and takes the last of two roles.
func fieldsOf(line []byte) (*fields, error) {
	if !utf8.Valid(line) {
		return nil, errors.New("it is not UTF-8")
	}
	if line[0] != '{' || !json.Valid(line) {
		return nil, errors.New("it is not one complete JSON object; jq -c writes one per line")
	}
	f := &fields{left: map[string]any{}}
	d := json.NewDecoder(bytes.NewReader(line))
	d.UseNumber()    // otherwise a number that is too large for a float would fail here and look like null
	_, _ = d.Token() // the opening brace; json.Valid has checked the line, so Token cannot fail
	for d.More() {
		token, _ := d.Token()
		name := token.(string)
		value, _ := d.Token()
		if _, nested := value.(json.Delim); nested {
			return nil, fmt.Errorf("%s is a list or an object", term.Quote(name))
		}
		if _, twice := f.left[name]; twice {
			return nil, fmt.Errorf("%s is in it twice", term.Quote(name))
		}
		f.left[name] = value
	}
	return f, nil
}

func (f *fields) refuse(name string, why error) {
	f.wrong = append(f.wrong, term.Quote(name)+": "+why.Error())
}

// take removes a field of type T and returns it. A missing field is an error.
func take[T any](f *fields, name string) (v T, ok bool) {
	value, there := f.left[name]
	delete(f.left, name)
	v, ok = value.(T)
	switch {
	case !there:
		f.refuse(name, errors.New("missing"))
	case !ok:
		f.refuse(name, fmt.Errorf("not a %T", v))
	}
	return v, ok
}

func (f *fields) flag(name string) bool {
	v, _ := take[bool](f, name)
	return v
}

// text takes a string field and parses it.
func text[T any](f *fields, name string, parse func(string) (T, error)) (out T) {
	s, ok := take[string](f, name)
	if !ok {
		return out
	}
	out, err := parse(s)
	if err != nil {
		f.refuse(name, err)
	}
	return out
}

// word returns a parser that accepts only the given words.
func word[T ~string](words ...T) func(string) (T, error) {
	return func(s string) (T, error) {
		if slices.Contains(words, T(s)) {
			return T(s), nil
		}
		return "", fmt.Errorf("%s is not one of %s", term.Quote(s), strings.Trim(fmt.Sprint(words), "[]"))
	}
}

// moment takes a time, or null, which gives nil.
func (f *fields) moment(name string) *time.Time {
	if v, there := f.left[name]; there && v == nil {
		delete(f.left, name)
		return nil
	}
	at := text(f, name, func(s string) (time.Time, error) {
		at, err := bus.ParseTime(s)
		if err != nil || at.UTC().Year() > 9999 { // JSON cannot represent later years
			return at, fmt.Errorf("%s is not null and not a time such as 2027-01-31T12:00:00Z", term.Quote(s))
		}
		return at.UTC(), nil
	})
	return &at
}
