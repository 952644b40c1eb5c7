package inventory

import (
	"bytes"
	"fmt"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"unicode/utf16"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/term"
)

// File is the text of an inventory that a command edits. People own that file, so an edit touches only its own
// assignment: comments, order, line endings and encoding stay. Nothing is written before Save.
type File struct {
	Path   string
	lines  []string // without their endings
	opened []byte   // the file before all edits
	onDisk []byte   // the file as it was last read or written
}

// Open reads an inventory for editing.
func Open(path string) (*File, error) {
	data, err := ReadBytes(path)
	if err != nil {
		return nil, unreadableInventoryError(err)
	}
	return &File{Path: path, lines: splitLines(data), opened: data, onDisk: data}, nil
}

func splitLines(data []byte) []string {
	return strings.Split(strings.TrimSuffix(string(bus.NormalizeText(data)), "\n"), "\n")
}

// Parse returns the inventory with all edits so far.
func (f *File) Parse() (*Inventory, error) { return Parse(f.Path, f.Bytes()) }

// Bytes returns the content of the file with all edits so far.
func (f *File) Bytes() []byte {
	if slices.Equal(f.lines, splitLines(f.opened)) {
		return f.opened
	}
	return encodeLike(f.opened, f.lines)
}

// IsSaved reports whether the file has all edits.
func (f *File) IsSaved() bool { return bytes.Equal(f.Bytes(), f.onDisk) }

// Save writes the edits. It refuses an invalid inventory, and a file that somebody else has changed meanwhile.
func (f *File) Save() error {
	if _, err := f.Parse(); err != nil {
		return err
	}
	return f.write()
}

// Restore undoes all edits, also saved ones.
func (f *File) Restore() error {
	f.lines = splitLines(f.opened)
	return f.write()
}

func (f *File) write() error {
	if f.IsSaved() {
		return nil
	}
	target, err := filepath.EvalSymlinks(f.Path) // a link into a Git checkout stays one
	if err != nil {
		return unreadableInventoryError(err)
	}
	current, err := bus.ReadFile(target, bus.MaxFileSize)
	if err != nil {
		return unreadableInventoryError(err)
	}
	if !bytes.Equal(current, f.onDisk) {
		return bus.E(bus.Conflict, "the inventory %s was changed while this command was running, so it was not overwritten",
			f.Path).WithHint("repeat the command")
	}
	if err := term.ReplaceSecret(target, f.Bytes()); err != nil { // it keeps owner and mode
		return err
	}
	f.onDisk = f.Bytes()
	return nil
}

// encodeLike joins lines with the line ending, the byte order mark and the encoding of model.
func encodeLike(model []byte, lines []string) []byte {
	narrow := string(bytes.ReplaceAll(model, []byte{0}, nil)) // also of UTF-16, the ASCII is now readable
	ending := "\n"
	switch {
	case 2*strings.Count(narrow, "\r\n") > strings.Count(narrow, "\n"):
		ending = "\r\n"
	case strings.Contains(narrow, "\r") && !strings.Contains(narrow, "\n"):
		ending = "\r"
	}
	text := strings.Join(lines, ending) + ending
	hasLittleMark := strings.HasPrefix(narrow, "\xff\xfe")
	hasBigMark := strings.HasPrefix(narrow, "\xfe\xff")
	if hasLittleMark || hasBigMark || strings.HasPrefix(narrow, "\uFEFF") {
		text = "\uFEFF" + text
	}
	firstZero := bytes.IndexByte(model, 0)
	isBigEndian := hasBigMark || firstZero == 0
	isLittleEndian := hasLittleMark || firstZero == 1
	if !isBigEndian && !isLittleEndian {
		return []byte(text)
	}
	var wide []byte
	for _, unit := range utf16.Encode([]rune(text)) {
		if isBigEndian {
			wide = append(wide, byte(unit>>8), byte(unit))
		} else {
			wide = append(wide, byte(unit), byte(unit>>8))
		}
	}
	return wide
}

// span is an assignment, with its place in the text.
type span struct {
	key, value             string
	line                   int // index into File.lines
	start, valueStart, end int // offsets into that line; start is before the space that precedes the assignment
}

// spans returns the assignments whose keys begin with prefix.
func (f *File) spans(prefix string) (all []span) {
	for i, line := range f.lines {
		for at := 0; ; {
			m := assignmentPattern.FindStringSubmatchIndex(line[at:])
			if m == nil {
				break
			}
			s := span{key: line[at+m[2] : at+m[3]], line: i, start: at, valueStart: at + m[4], end: at + m[5]}
			s.value = unquote(line[s.valueStart:s.end])
			if strings.HasPrefix(s.key, prefix) {
				all = append(all, s)
			}
			at = s.end
		}
	}
	return all
}

func (f *File) find(key string) (span, bool) {
	for _, s := range f.spans(key) {
		if s.key == key {
			return s, true
		}
	}
	return span{}, false
}

// Set assigns value to key, where the key is or else at the end.
func (f *File) Set(key, value string) error { return f.set(key, value, len(f.lines)) }

// set is like Set, and gives a new key the line with the index at.
func (f *File) set(key, value string, at int) error {
	quoted, err := quoteValue(key, value)
	if err != nil {
		return err
	}
	s, exists := f.find(key)
	switch {
	case !exists:
		f.lines = slices.Insert(f.lines, at, key+"="+quoted)
	case s.value != value:
		f.lines[s.line] = f.lines[s.line][:s.valueStart] + quoted + f.lines[s.line][s.end:]
	}
	return nil
}

// quoteValue returns value as a word that means the same to a shell and to Parse.
func quoteValue(key, value string) (string, error) {
	switch {
	case key == backupCommandKey:
		return "'" + value + "'", CheckBackupCommand(value)
	case strings.ContainsAny(value, "$`\\\r\n"):
		return "", bus.E(bus.Invalid, "%s cannot contain $, `, \\ or a line break: %s", key, term.Quote(value))
	case wordPattern.MatchString(value):
		return value, nil
	case !strings.Contains(value, `"`):
		return `"` + value + `"`, nil
	case !strings.Contains(value, "'"):
		return "'" + value + "'", nil
	}
	return "", bus.E(bus.Invalid, "%s cannot contain both single and double quotes: %s", key, term.Quote(value))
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

// addRow adds a row such as ACCOUNT_3 behind the others with its prefix.
func (f *File) addRow(prefix, value string) error {
	at := len(f.lines)
	highest := 0
	for _, s := range f.spans(prefix) {
		number, _ := strconv.Atoi(strings.TrimPrefix(s.key, prefix))
		highest = max(highest, number)
		at = s.line + 1
	}
	return f.set(fmt.Sprintf("%s%d", prefix, highest+1), value, at)
}

// namedRow finds the row of a node or an account.
func (f *File) namedRow(prefix, name string) (span, bool) {
	for _, s := range f.spans(prefix) {
		if words := strings.Fields(s.value); len(words) > 0 && words[0] == name {
			return s, true
		}
	}
	return span{}, false
}

// editRow changes the words of a row in which before and after differ, which are two forms of it with all their words. So the
// row keeps its order, and goes on leaving out defaults.
func (f *File) editRow(row span, before, after string) error {
	words := strings.Fields(row.value)
	oldWords := strings.Fields(before)
	newWords := strings.Fields(after)
	indexOfKey := func(in []string, word string) int {
		key, _, _ := strings.Cut(word, "=")
		return slices.IndexFunc(in, func(w string) bool { return strings.HasPrefix(w, key+"=") })
	}
	words[0] = newWords[0]
	for _, word := range newWords[1:] {
		switch i := indexOfKey(words, word); {
		case slices.Contains(oldWords, word):
		case i >= 0:
			words[i] = word
		default:
			words = append(words, word)
		}
	}
	for _, word := range oldWords[1:] {
		if i := indexOfKey(words, word); i >= 0 && indexOfKey(newWords, word) < 0 {
			words = slices.Delete(words, i, i+1)
		}
	}
	return f.Set(row.key, strings.Join(words, " "))
}

// ReplaceNode gives the row of old the name and the addresses of n, which also takes over its backups.
func (f *File) ReplaceNode(old, n Node) error {
	row, exists := f.namedRow("NODE_", old.Name)
	if !exists {
		return bus.E(bus.NotFound, "there is no node %s in %s", old.Name, f.Path)
	}
	backups, _ := f.find("BACKUP_NODES")
	if names := splitSet(backups.value); slices.Contains(names, old.Name) && n.Name != old.Name {
		names[slices.Index(names, old.Name)] = n.Name
		if err := f.Set(backups.key, strings.Join(names, ",")); err != nil {
			return err
		}
	}
	return f.editRow(row, old.Row(), n.Row())
}

// Declare makes rows the accounts and shares of the inventory. If the inventory sets a sum that is too small for them, it raises that.
func (f *File) Declare(rows AccountRows) error {
	if err := f.declareAccounts(rows.Accounts); err != nil {
		return err
	}
	diskGB, memoryMB := AccountsSpace(rows.Accounts)
	for key, needed := range map[string]int{AccountsDiskKey: diskGB, AccountsMemoryKey: memoryMB} {
		s, _ := f.find(key)
		if sum, err := strconv.Atoi(s.value); err != nil || sum >= needed {
			continue
		}
		if err := f.Set(key, strconv.Itoa(needed)); err != nil {
			return err
		}
	}
	return f.declareShares(rows.Shares)
}

func (f *File) declareAccounts(accounts []Account) error {
	missing := slices.Clone(accounts)
	for _, row := range f.spans("ACCOUNT_") {
		present, err := parseAccount(row.value)
		if err != nil {
			return err
		}
		i := slices.IndexFunc(missing, func(a Account) bool { return a.Name == present.Name })
		if i < 0 {
			f.Delete(row.key)
			continue
		}
		if missing[i].Row() != present.Row() {
			if err := f.editRow(row, present.Row(), missing[i].Row()); err != nil {
				return err
			}
		}
		missing = slices.Delete(missing, i, i+1)
	}
	for _, a := range missing {
		if err := f.addRow("ACCOUNT_", a.Row()); err != nil {
			return err
		}
	}
	return nil
}

func (f *File) declareShares(shares []bus.AppShare) error {
	var present []bus.AppShare
	for _, row := range f.spans("SHARE_") {
		s, err := bus.ParseShare(row.value)
		if err != nil {
			return err
		}
		present = append(present, s)
		if !slices.Contains(shares, s) {
			f.Delete(row.key)
		}
	}
	for _, s := range SharesNotIn(present, shares) {
		if err := f.addRow("SHARE_", s.String()); err != nil {
			return err
		}
	}
	return nil
}

// Append adds lines, which may have comments, at the end.
func (f *File) Append(text string) { f.lines = append(f.lines, splitLines([]byte(text))...) }

// Edit is like Open for a text that is not at path yet. Take the result from Bytes.
func Edit(path string, text []byte) *File {
	return &File{Path: path, lines: splitLines(text), opened: text}
}
