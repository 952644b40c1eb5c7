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

	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"

	"unibus.internal/bus"
	"unibus.internal/internal/control/change"
	"unibus.internal/internal/wording"
)

// Limits on an import file. A file that exceeds one is rejected, never truncated.
const (
	maxDocuments  = 1_000_000
	maxLineBytes  = 16 << 10 // bytes; the longest valid document has 3 KiB
	maxLineErrors = 20       // reading stops after this many invalid lines
)

// Documents is a parsed import file, in which each JSON line describes one user, room or membership.
type Documents struct {
	name    string               // file name, for error messages
	admins  map[bus.UserKey]bool // users of the file who may become admins here
	users   []userDocument
	rooms   []roomDocument
	members []memberDocument
}

// Revokes reports whether u is revoked, and the file says so too.
func (d *Documents) Revokes(u bus.UserInfo) bool {
	return u.Status == bus.Revoked && slices.ContainsFunc(d.users, func(line userDocument) bool {
		return line.Status == bus.Revoked && (line.Key == u.SignPub || line.Handle == u.Handle)
	})
}

// The parsed lines of an import file. In each document type, line is the 1-based line number.
type (
	userDocument struct {
		line int
		change.ImportedUser
	}
	roomDocument struct {
		line int
		change.ImportedRoom
	}
	memberDocument struct {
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

// lineError says why a line is invalid, or which earlier line it contradicts.
type lineError struct {
	line   int
	reason string
}

// openDocuments opens and parses the import file at path, or stdin if path is "-".
func openDocuments(path string, stdin func() io.Reader) (*Documents, []lineError, error) {
	if path == "-" {
		return readDocuments("stdin", stdin())
	}
	f, err := os.Open(path)
	if err != nil {
		return nil, nil, fmt.Errorf("cannot read the documents to import: %w", err)
	}
	defer f.Close() //nolint:errcheck // nothing was written
	return readDocuments(path, f)
}

// readDocuments parses an import file. Each line yields a document or a lineError, except for blank lines, which editors add
// and which are ignored.
func readDocuments(name string, from io.Reader) (*Documents, []lineError, error) {
	d := &Documents{name: name}
	var lineErrors []lineError
	lineByID := map[string]int{} // the line that defines each key, username, room and membership

	lines := bufio.NewScanner(transform.NewReader(from, unicode.BOMOverride(transform.Nop)))
	lines.Buffer(nil, maxLineBytes)
	lineNum := 0
	for lines.Scan() && len(lineErrors) < maxLineErrors {
		lineNum++
		line := bytes.TrimSpace(lines.Bytes())
		if len(line) == 0 {
			continue
		}
		if len(d.users)+len(d.rooms)+len(d.members) == maxDocuments {
			return nil, nil, bus.E(bus.Invalid, "import file %s has more than %d documents", name, maxDocuments)
		}

		uniqueIDs, problems := d.parseLine(line, lineNum)
		for _, id := range uniqueIDs {
			if earlierLine := lineByID[id]; earlierLine > 0 {
				problems = append(problems, fmt.Sprintf("%s is already on line %d", id, earlierLine))
			}
			lineByID[id] = lineNum
		}
		if len(problems) > 0 {
			lineErrors = append(lineErrors, lineError{lineNum, strings.Join(problems, "; ")})
		}
	}

	switch err := lines.Err(); {
	case errors.Is(err, bufio.ErrTooLong):
		lineErrors = append(lineErrors, lineError{lineNum + 1, fmt.Sprintf("the line has more than %d bytes", maxLineBytes)})
	case err != nil:
		return nil, nil, fmt.Errorf("cannot read import file %s: %w", name, err)
	}
	return d, lineErrors, nil
}

// parseLine parses line number n of an import file and adds its document to d. problems lists the line's errors. uniqueIDs
// lists the identifiers that the line defines, which no other line may repeat: if two lines disagree about a key, neither can
// be trusted.
func (d *Documents) parseLine(line []byte, n int) (uniqueIDs, problems []string) {
	fields, err := parseFields(line)
	if err != nil {
		return nil, []string{err.Error()}
	}

	switch takeString(fields, "kind", oneOf("user", "room", "member")) {
	case "user":
		u := userDocument{line: n}
		u.Key = takeString(fields, "sign_pub", bus.ParseUserKey)
		u.Handle = takeString(fields, "handle", bus.ParseHandle)
		u.Role = takeString(fields, "role", bus.ParseRole)
		u.Status = takeString(fields, "status", oneOf(bus.Active, bus.Suspended, bus.Revoked))
		u.ExpiresAt = fields.takeTime("expires_at")
		d.users = append(d.users, u)
		uniqueIDs = []string{"the key " + u.Key.NKey(), "the handle " + string(u.Handle)}
	case "room":
		r := roomDocument{line: n}
		r.ID = takeString(fields, "room", bus.ParseRoomID)
		r.Creator = takeString(fields, "creator", bus.ParseUserKey)
		r.Archived = takeString(fields, "status", oneOf(bus.RoomActive, bus.RoomArchived)) == bus.RoomArchived
		r.Durable = fields.takeBool("durable")
		r.Encrypted = fields.takeBool("encrypted")
		r.Description = takeString(fields, "description", bus.ParseDescription)

		// Older documents lack this field, and the readers of their rooms keep the queue groups that they use.
		_, isGiven := fields.remaining["restrict_queues"]
		r.OpenQueues = !isGiven || !fields.takeBool("restrict_queues")
		d.rooms = append(d.rooms, r)
		uniqueIDs = []string{"the room " + string(r.ID)}
	case "member":
		m := memberDocument{line: n}
		m.room = takeString(fields, "room", bus.ParseRoomID)
		m.user = takeString(fields, "sign_pub", bus.ParseUserKey)
		m.role = takeString(fields, "role", bus.ParseRoomRole)
		m.removed = takeString(fields, "status", oneOf(bus.Present, bus.Removed)) == bus.Removed
		d.members = append(d.members, m)
		uniqueIDs = []string{fmt.Sprintf("the member %s of room %s", m.user, m.room)}
	default:
		clear(fields.remaining) // without a valid kind the valid fields are unknown
	}

	// Any field that wasn't taken is unknown.
	for _, name := range slices.Sorted(maps.Keys(fields.remaining)) {
		fields.addProblem(name, errors.New("unknown field"))
	}
	if len(fields.problems) > 0 {
		return nil, fields.problems
	}
	return uniqueIDs, nil
}

// fieldParser holds the fields of one document that have not been consumed yet, and the errors found so far.
type fieldParser struct {
	remaining map[string]any
	problems  []string
}

// parseFields parses line as one flat JSON object. It is stricter than json.Unmarshal, which accepts "Role" for "role" and
// takes the last of two roles.
func parseFields(line []byte) (*fieldParser, error) {
	if !utf8.Valid(line) || bytes.IndexByte(line, 0) >= 0 {
		return nil, errors.New("the line is not UTF-8: save the file as UTF-8")
	}
	if line[0] != '{' || !json.Valid(line) {
		return nil, errors.New("the line is not one complete JSON object; jq -c writes one per line")
	}

	f := &fieldParser{remaining: map[string]any{}}
	decoder := json.NewDecoder(bytes.NewReader(line))
	decoder.UseNumber()    // otherwise a number that is too large for a float would fail here and look like null
	_, _ = decoder.Token() // the opening brace; json.Valid has checked the line, so Token cannot fail

	for decoder.More() {
		token, _ := decoder.Token()
		name := token.(string)
		value, _ := decoder.Token()
		if _, nested := value.(json.Delim); nested {
			return nil, fmt.Errorf("field %s is a list or an object, but must be a single value", wording.Quote(name))
		}
		if _, twice := f.remaining[name]; twice {
			return nil, fmt.Errorf("%s appears twice", wording.Quote(name))
		}
		f.remaining[name] = value
	}
	return f, nil
}

func (f *fieldParser) addProblem(name string, why error) {
	f.problems = append(f.problems, wording.Quote(name)+": "+why.Error())
}

// takeField removes the named field from f and returns its value. If the field is missing or isn't a T, it records a
// problem in f and returns false.
func takeField[T any](f *fieldParser, name string) (v T, ok bool) {
	value, exists := f.remaining[name]
	delete(f.remaining, name)
	v, ok = value.(T)
	switch {
	case !exists:
		f.addProblem(name, errors.New("missing"))
	case !ok:
		f.addProblem(name, fmt.Errorf("not a %T", v))
	}
	return v, ok
}

func (f *fieldParser) takeBool(name string) bool {
	v, _ := takeField[bool](f, name)
	return v
}

// takeString removes the named string field from f and returns it as converted by parse. Errors are recorded in f.
func takeString[T any](f *fieldParser, name string, parse func(string) (T, error)) (out T) {
	s, ok := takeField[string](f, name)
	if !ok {
		return out
	}
	out, err := parse(s)
	if err != nil {
		f.addProblem(name, err)
	}
	return out
}

// oneOf returns a parser that accepts only the given words.
func oneOf[T ~string](words ...T) func(string) (T, error) {
	return func(s string) (T, error) {
		if slices.Contains(words, T(s)) {
			return T(s), nil
		}
		return "", fmt.Errorf("%s is not one of %s", wording.Quote(s), strings.Trim(fmt.Sprint(words), "[]"))
	}
}

// takeTime removes the named field from f and parses it as a time. It returns nil for JSON null.
func (f *fieldParser) takeTime(name string) *time.Time {
	if v, exists := f.remaining[name]; exists && v == nil {
		delete(f.remaining, name)
		return nil
	}

	at := takeString(f, name, func(s string) (time.Time, error) {
		at, err := bus.ParseTime(s)
		if err != nil || at.UTC().Year() > 9999 { // JSON cannot represent later years
			return at, fmt.Errorf("%s is neither null nor a time such as 2027-01-31T12:00:00Z", wording.Quote(s))
		}
		return at.UTC(), nil
	})
	return &at
}
