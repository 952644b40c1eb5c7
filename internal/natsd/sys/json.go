package sys

import (
	"bytes"
	"encoding/json"
	"encoding/json/jsontext"
	"errors"
	"io"
	"sync"
)

// ForEachMember calls f for each member of the JSON object in data, with the decoded key and the raw value. It reports
// whether data is exactly one object. The values point into data.
func ForEachMember(data []byte, f func(key, value []byte)) bool {
	var key []byte
	return forEachItem(data, '{', func(item []byte) {
		if key == nil {
			key = item
			return
		}
		f(DecodeString(key), item)
		key = nil
	})
}

// forEachElement calls f with the raw elements of a JSON array. It reports whether data is
// exactly one array.
func forEachElement(data []byte, f func(value []byte)) bool { return forEachItem(data, '[', f) }

// scanner decodes from a bytes.Buffer, which jsontext reads in place.
type scanner struct {
	input   bytes.Buffer
	decoder jsontext.Decoder
}

// scanners saves the allocation of a decoder for each object, of which every login has several.
var scanners = sync.Pool{New: func() any { return new(scanner) }}

// forEachItem calls f with each raw element of a JSON array, or alternately with the keys and values of an object. kind
// is the opening bracket. It reports whether data is exactly one such value.
func forEachItem(data []byte, kind jsontext.Kind, f func(item []byte)) bool {
	s := scanners.Get().(*scanner)
	defer scanners.Put(s)
	s.input = *bytes.NewBuffer(data)
	decoder := &s.decoder
	decoder.Reset(&s.input, jsontext.AllowDuplicateNames(true), jsontext.AllowInvalidUTF8(true))

	if opening, err := decoder.ReadToken(); err != nil || opening.Kind() != kind {
		return false
	}
	for next := decoder.PeekKind(); next != '}' && next != ']'; next = decoder.PeekKind() {
		item, err := decoder.ReadValue()
		if err != nil {
			return false
		}
		end := int(decoder.InputOffset())
		f(data[end-len(item) : end]) // item itself is valid only until the next read
	}

	if _, err := decoder.ReadToken(); err != nil { // the closing bracket
		return false
	}
	_, err := decoder.ReadToken()
	return errors.Is(err, io.EOF)
}

// DecodeString decodes a raw JSON string, and returns nil for any other value. If the string has no escapes, the result
// points into raw.
func DecodeString(raw []byte) []byte {
	if len(raw) < 2 || raw[0] != '"' {
		return nil
	}
	if bytes.IndexByte(raw, '\\') < 0 {
		return raw[1 : len(raw)-1]
	}

	var s string
	if json.Unmarshal(raw, &s) != nil {
		return nil
	}
	return []byte(s)
}
