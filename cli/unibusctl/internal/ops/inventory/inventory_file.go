package inventory

import (
	"bytes"
	"fmt"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/userfile"
	"unibus.internal/cli/unibusctl/internal/localfile"
	"unibus.internal/internal/wording"
)

// File is the text of an inventory that a command edits. Operators maintain that file by hand, so an edit changes only
// the affected assignment, and preserves comments, order and line endings. An edited file is always UTF-8.
// Nothing is written before Save.
type File struct {
	Path     string
	lines    []string // without their endings
	original []byte   // the file before all edits
	onDisk   []byte   // the file as it was last read or written
}

// Open reads an inventory for editing.
func Open(path string) (*File, error) {
	data, err := ReadBytes(path)
	if err != nil {
		return nil, unreadableInventoryError(err)
	}
	text, err := userfile.DecodeText(path, data)
	if err != nil {
		return nil, err
	}
	return &File{Path: path, lines: splitLines(text), original: data, onDisk: data}, nil
}

func splitLines(data []byte) []string {
	return strings.Split(strings.TrimSuffix(string(userfile.NormalizeText(data)), "\n"), "\n")
}

// Parse returns the inventory with all edits so far.
func (f *File) Parse() (*Inventory, error) { return Parse(f.Path, f.Bytes()) }

// Bytes returns the content of the file with all edits so far.
func (f *File) Bytes() []byte {
	if slices.Equal(f.lines, splitLines(f.original)) {
		return f.original
	}
	ending := lineEndingOf(f.original)
	return []byte(strings.Join(f.lines, ending) + ending)
}

// IsSaved reports whether all edits have been written to disk.
func (f *File) IsSaved() bool { return bytes.Equal(f.Bytes(), f.onDisk) }

// Save writes the edits. It fails if the inventory is invalid, or if someone else has changed the file in the meantime.
func (f *File) Save() error {
	if _, err := f.Parse(); err != nil {
		return err
	}
	return f.write()
}

// Restore undoes all edits, including saved ones.
func (f *File) Restore() error {
	f.lines = splitLines(f.original)
	return f.write()
}

// write saves the edited text to disk, unless it is already saved. It returns a bus.Conflict error if someone else has
// changed the file since it was last read or written.
func (f *File) write() error {
	if f.IsSaved() {
		return nil
	}

	// Write to the target of a symbolic link, so that a link into a Git checkout remains a link.
	target, err := filepath.EvalSymlinks(f.Path)
	if err != nil {
		return unreadableInventoryError(err)
	}
	current, err := userfile.ReadFile(target, maxFileSize)
	if err != nil {
		return unreadableInventoryError(err)
	}
	if !bytes.Equal(current, f.onDisk) {
		return bus.E(bus.Conflict, "the inventory %s was changed while this command was running, so it was not overwritten",
			f.Path).WithHint("repeat the command")
	}

	if err := localfile.ReplaceSecret(target, f.Bytes()); err != nil { // keeps the file's owner and mode
		return err
	}
	f.onDisk = f.Bytes()
	return nil
}

// lineEndingOf returns the ending that most lines of a text file have.
func lineEndingOf(data []byte) string {
	text, _, _ := transform.String(unicode.BOMOverride(transform.Nop), string(data)) // the decoder can't fail
	switch {
	case 2*strings.Count(text, "\r\n") > strings.Count(text, "\n"):
		return "\r\n"
	case strings.Contains(text, "\r") && !strings.Contains(text, "\n"):
		return "\r"
	}
	return "\n"
}

// span is a KEY=VALUE assignment with its position in the text.
type span struct {
	key, value             string
	line                   int // index into File.lines
	start, valueStart, end int // offsets into that line; start is before the space that precedes the assignment
}

// assignmentsWithPrefix returns the KEY=VALUE assignments whose keys begin with prefix, in file order.
func (f *File) assignmentsWithPrefix(prefix string) (found []span) {
	for i, line := range f.lines {
		// A line can contain several assignments.
		for offset := 0; ; {
			m := assignmentPattern.FindStringSubmatchIndex(line[offset:])
			if m == nil {
				break
			}

			// m[2:4] delimits the key, and m[4:6] the value including its quotes.
			s := span{key: line[offset+m[2] : offset+m[3]], line: i, start: offset, valueStart: offset + m[4], end: offset + m[5]}
			s.value = unquote(line[s.valueStart:s.end])
			if strings.HasPrefix(s.key, prefix) {
				found = append(found, s)
			}
			offset = s.end
		}
	}
	return found
}

func (f *File) find(key string) (span, bool) {
	for _, s := range f.assignmentsWithPrefix(key) {
		if s.key == key {
			return s, true
		}
	}
	return span{}, false
}

// Set assigns value to key. It edits an existing assignment in place, or else appends one to the file.
func (f *File) Set(key, value string) error { return f.set(key, value, len(f.lines)) }

// set assigns value to key, editing an existing assignment in place. If key is new, set inserts a line at index
// insertAt.
func (f *File) set(key, value string, insertAt int) error {
	quoted, err := quoteValue(key, value)
	if err != nil {
		return err
	}

	s, exists := f.find(key)
	switch {
	case !exists:
		f.lines = slices.Insert(f.lines, insertAt, key+"="+quoted)
	case s.value != value:
		f.lines[s.line] = f.lines[s.line][:s.valueStart] + quoted + f.lines[s.line][s.end:]
	}
	return nil
}

// quoteValue quotes the value of an inventory key so that a shell and Parse read it the same way. It returns an error
// if that isn't possible.
func quoteValue(key, value string) (string, error) {
	switch {
	case key == backupCommandKey:
		return "'" + value + "'", CheckBackupCommand(value)
	case strings.ContainsAny(value, "$`\\\r\n"):
		return "", bus.E(bus.Invalid, "%s cannot contain $, `, \\ or a line break: %s", key, wording.Quote(value))
	case wordPattern.MatchString(value):
		return value, nil
	case !strings.Contains(value, `"`):
		return `"` + value + `"`, nil
	case !strings.Contains(value, "'"):
		return "'" + value + "'", nil
	}
	return "", bus.E(bus.Invalid, "%s cannot contain both single and double quotes: %s", key, wording.Quote(value))
}

// Delete removes the assignment of key, if there is one. A comment on its line stays.
func (f *File) Delete(key string) {
	s, exists := f.find(key)
	if !exists {
		return
	}
	f.lines[s.line] = strings.TrimSpace(f.lines[s.line][:s.start] + f.lines[s.line][s.end:])
	if f.lines[s.line] == "" {
		f.lines = slices.Delete(f.lines, s.line, s.line+1)
	}
}

// addRow adds a numbered assignment such as ACCOUNT_3, using the next number for prefix. The new line follows the last
// existing one with that prefix, or else ends the file.
func (f *File) addRow(prefix, value string) error {
	insertAt := len(f.lines)
	highest := 0
	for _, s := range f.assignmentsWithPrefix(prefix) {
		number, _ := strconv.Atoi(strings.TrimPrefix(s.key, prefix))
		highest = max(highest, number)
		insertAt = s.line + 1
	}
	return f.set(fmt.Sprintf("%s%d", prefix, highest+1), value, insertAt)
}

// namedRow finds the NODE_ or ACCOUNT_ assignment, as selected by prefix, whose value starts with the given name.
func (f *File) namedRow(prefix, name string) (span, bool) {
	for _, s := range f.assignmentsWithPrefix(prefix) {
		if words := strings.Fields(s.value); len(words) > 0 && words[0] == name {
			return s, true
		}
	}
	return span{}, false
}

// editRow applies a change to a node's or account's line, whose value has the form "name key=value ...". before and
// after are the old and new values with every setting spelled out. Only the settings that differ between them are
// edited, so the line keeps its order and still omits unchanged defaults.
func (f *File) editRow(row span, before, after string) error {
	words := strings.Fields(row.value)
	oldWords := strings.Fields(before)
	newWords := strings.Fields(after)
	indexOfKey := func(list []string, word string) int {
		key, _, _ := strings.Cut(word, "=")
		return slices.IndexFunc(list, func(w string) bool { return strings.HasPrefix(w, key+"=") })
	}

	words[0] = newWords[0] // the name
	for _, word := range newWords[1:] {
		switch i := indexOfKey(words, word); {
		case slices.Contains(oldWords, word): // unchanged
		case i >= 0:
			words[i] = word
		default:
			words = append(words, word)
		}
	}

	// Remove the settings that after no longer has.
	for _, word := range oldWords[1:] {
		if i := indexOfKey(words, word); i >= 0 && indexOfKey(newWords, word) < 0 {
			words = slices.Delete(words, i, i+1)
		}
	}
	return f.Set(row.key, strings.Join(words, " "))
}

// ReplaceNode rewrites the inventory line of node old with the name and addresses of n. It also renames the node in
// BACKUP_NODES.
func (f *File) ReplaceNode(old, n Node) error {
	row, exists := f.namedRow("NODE_", old.Name)
	if !exists {
		return bus.E(bus.NotFound, "there is no node %s in %s", old.Name, f.Path)
	}

	backupNodes, _ := f.find("BACKUP_NODES")
	if names := splitSet(backupNodes.value); slices.Contains(names, old.Name) && n.Name != old.Name {
		names[slices.Index(names, old.Name)] = n.Name
		if err := f.Set(backupNodes.key, strings.Join(names, ",")); err != nil {
			return err
		}
	}

	return f.editRow(row, old.Row(), n.Row())
}

// Declare edits the inventory so that its accounts and shares are exactly those in rows. If the file sets a disk or
// memory total that is too small for those accounts, Declare raises it.
func (f *File) Declare(rows AccountRows) error {
	if err := f.declareAccounts(rows.Accounts); err != nil {
		return err
	}

	diskGB, memoryMB := AccountsSpace(rows.Accounts)
	for key, needed := range map[string]int{AccountsDiskKey: diskGB, AccountsMemoryKey: memoryMB} {
		setting, _ := f.find(key)
		if total, err := strconv.Atoi(setting.value); err != nil || total >= needed {
			continue // the total isn't set, or is large enough
		}
		if err := f.Set(key, strconv.Itoa(needed)); err != nil {
			return err
		}
	}

	return f.declareShares(rows.Shares)
}

// declareAccounts adds, edits and deletes ACCOUNT_ lines so that the inventory lists exactly the given accounts.
func (f *File) declareAccounts(accounts []Account) error {
	remaining := slices.Clone(accounts) // accounts that haven't been found in the file yet
	for _, row := range f.assignmentsWithPrefix("ACCOUNT_") {
		existing, err := parseAccount(row.value)
		if err != nil {
			return err
		}

		i := slices.IndexFunc(remaining, func(a Account) bool { return a.Name == existing.Name })
		if i < 0 {
			f.Delete(row.key)
			continue
		}
		if remaining[i].fileRow() != existing.fileRow() {
			if err := f.editRow(row, existing.fileRow(), remaining[i].fileRow()); err != nil {
				return err
			}
		}
		remaining = slices.Delete(remaining, i, i+1)
	}

	for _, a := range remaining {
		if err := f.addRow("ACCOUNT_", a.fileRow()); err != nil {
			return err
		}
	}
	return nil
}

// declareShares adds and deletes SHARE_ lines so that the inventory lists exactly the given shares.
func (f *File) declareShares(shares []bus.AppShare) error {
	var existing []bus.AppShare
	for _, row := range f.assignmentsWithPrefix("SHARE_") {
		s, err := bus.ParseShare(row.value)
		if err != nil {
			return err
		}
		existing = append(existing, s)
		if !slices.Contains(shares, s) {
			f.Delete(row.key)
		}
	}

	for _, s := range SharesNotIn(existing, shares) {
		if err := f.addRow("SHARE_", s.String()); err != nil {
			return err
		}
	}
	return nil
}

// Append adds lines, which may have comments, at the end.
func (f *File) Append(text string) { f.lines = append(f.lines, splitLines([]byte(text))...) }

// Edit returns a File for editing text that hasn't been written to path yet. Use Bytes to get the result.
func Edit(path string, text []byte) *File {
	return &File{Path: path, lines: splitLines(text), original: text}
}
