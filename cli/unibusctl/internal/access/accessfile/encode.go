package accessfile

import (
	"bytes"
	"errors"
	"slices"

	"go.yaml.in/yaml/v3"

	"unibus.internal/bus"
)

// This file writes an access file. The YAML library keeps about 300 bytes for each key and value until a document ends,
// which would be over 500 MB for 50,000 users. So it gets a large file in parts.

// entriesPerPart is the number of users or grants that the YAML library gets at once.
const entriesPerPart = 1000

// Bytes returns the file as YAML. Parse reads the same values from it.
func (f File) Bytes() ([]byte, error) {
	var text, previous []byte
	for _, part := range f.split() {
		encoded, err := encodeWhole(part)
		if err != nil {
			return nil, err
		}
		if string(encoded) != emptyDocument {
			text = append(text, withoutSharedHeadings(encoded, previous)...)
			previous = encoded
		}
	}

	if text == nil {
		return []byte(emptyDocument), nil
	}
	return text, nil
}

const emptyDocument = "{}\n"

func encodeWhole(f File) ([]byte, error) {
	var b bytes.Buffer
	e := yaml.NewEncoder(&b)
	e.SetIndent(2)
	err := errors.Join(e.Encode(f), e.Close())
	return b.Bytes(), err
}

// split returns files that together have the entries of f, in the order in which they are written.
func (f File) split() []File {
	parts := []File{{Version: f.Version, SSO: f.SSO}}
	for _, users := range splitMap(f.Users, entriesPerPart) {
		parts = append(parts, File{Users: users})
	}
	for _, rooms := range splitMap(f.Rooms, 1) {
		parts = append(parts, File{Rooms: rooms})
	}
	for _, name := range keysInYAMLOrder(f.Accounts) {
		for _, account := range f.Accounts[name].split() {
			parts = append(parts, File{Accounts: map[bus.AppAccount]Account{name: account}})
		}
	}

	rest := f
	rest.Version = 0
	rest.SSO = nil
	rest.Users = nil
	rest.Rooms = nil
	rest.Accounts = nil
	return append(parts, rest)
}

// split returns at least one entry. Together they have the grants of a, in the order in which they are written.
func (a Account) split() (parts []Account) {
	for _, users := range splitMap(a.Users, entriesPerPart) {
		parts = append(parts, Account{Users: users})
	}
	if len(parts) == 0 || len(a.Groups) > 0 {
		parts = append(parts, Account{Groups: a.Groups})
	}
	return parts
}

// splitMap divides m into maps of at most size entries, in the order in which they are written.
func splitMap[K ~string, V any](m map[K]V, size int) (parts []map[K]V) {
	for keys := range slices.Chunk(keysInYAMLOrder(m), size) {
		part := make(map[K]V, len(keys))
		for _, k := range keys {
			part[k] = m[k]
		}
		parts = append(parts, part)
	}
	return parts
}

// keysInYAMLOrder returns the keys of m as the YAML library sorts them, with web-2 before web-10.
func keysInYAMLOrder[K ~string, V any](m map[K]V) (keys []K) {
	// The library doesn't export its order, but it encodes values in that order.
	recorders := make(map[K]keyRecorder, len(m))
	for k := range m {
		recorders[k] = func() { keys = append(keys, k) }
	}
	_, _ = yaml.Marshal(recorders) // can't fail for string keys and null values
	return keys
}

// keyRecorder is a function that is called when it is encoded.
type keyRecorder func()

func (r keyRecorder) MarshalYAML() (any, error) {
	r()
	return nil, nil //nolint:nilnil // nil is encoded as null
}

// withoutSharedHeadings returns part without the lines with which previous begins too, such as "users:".
func withoutSharedHeadings(part, previous []byte) []byte {
	for line := range bytes.Lines(previous) {
		rest, isShared := bytes.CutPrefix(part, line)
		if !isShared {
			break
		}
		part = rest
	}
	return part
}
