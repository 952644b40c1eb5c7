package sys

import (
	"bytes"
	"encoding/json"
)

// ForEachMember calls f for each member of the JSON object in data, with the decoded key and the raw value. It reports
// whether data is exactly one object.
func ForEachMember(data []byte, f func(key, value []byte)) bool {
	return scanList(data, '{', '}', func(rest []byte) ([]byte, bool) {
		key, rest, ok := cutValue(rest)
		if !ok || key[0] != '"' {
			return nil, false
		}

		rest = skipSpace(rest)
		if len(rest) == 0 || rest[0] != ':' {
			return nil, false
		}

		value, rest, ok := cutValue(skipSpace(rest[1:]))
		if ok {
			f(DecodeString(key), value)
		}
		return rest, ok
	})
}

// forEachElement calls f with the raw elements of a JSON array. It reports whether data is
// exactly one array.
func forEachElement(data []byte, f func(value []byte)) bool {
	return scanList(data, '[', ']', func(rest []byte) ([]byte, bool) {
		v, rest, ok := cutValue(rest)
		if ok {
			f(v)
		}
		return rest, ok
	})
}

// scanList walks through a JSON object or array, which is delimited by the bytes begin and end. For each item it calls
// scanItem, which must consume the item and return the remaining input. It reports whether data is exactly one such
// list.
func scanList(data []byte, begin, end byte, scanItem func(rest []byte) ([]byte, bool)) bool {
	rest := skipSpace(data)
	if len(rest) == 0 || rest[0] != begin {
		return false
	}
	rest = skipSpace(rest[1:])
	if len(rest) > 0 && rest[0] == end {
		return len(skipSpace(rest[1:])) == 0 // an empty list
	}

	for {
		var ok bool
		rest, ok = scanItem(rest)
		if !ok {
			return false
		}

		rest = skipSpace(rest)
		if len(rest) == 0 {
			return false
		}
		switch rest[0] {
		case ',':
			rest = skipSpace(rest[1:])
		case end:
			return len(skipSpace(rest[1:])) == 0
		default:
			return false
		}
	}
}

// cutValue splits data into its first raw JSON value and the rest. It only finds where the value ends, and doesn't
// validate it.
func cutValue(data []byte) (value, rest []byte, ok bool) {
	if len(data) == 0 {
		return nil, nil, false
	}

	switch data[0] {
	case '"':
		n := quotedLen(data)
		return data[:max(n, 0)], data[max(n, 0):], n > 0
	// Find the matching bracket, skipping over strings.
	case '{', '[':
		depth := 0
		for i := 0; i < len(data); i++ {
			switch data[i] {
			case '"':
				n := quotedLen(data[i:])
				if n < 0 {
					return nil, nil, false
				}
				i += n - 1
			case '{', '[':
				depth++
			case '}', ']':
				depth--
				if depth == 0 {
					return data[:i+1], data[i+1:], true
				}
			}
		}
		return nil, nil, false
	}

	// A number, true, false or null extends to the next delimiter.
	n := bytes.IndexAny(data, ",]} \t\r\n")
	if n < 0 {
		n = len(data)
	}
	return data[:n], data[n:], n > 0
}

// quotedLen returns the length, including both quotes, of the JSON string at the start of data, or -1 if the string is
// unterminated. data[0] must be the opening quote.
func quotedLen(data []byte) int {
	for end := 1; ; {
		// Move end to just after the next quote, so that the quote is data[end-1].
		offset := bytes.IndexByte(data[end:], '"')
		if offset < 0 {
			return -1
		}
		end += offset + 1

		// Count the backslashes directly before that quote, from data[end-2] backwards.
		backslashes := 0
		for data[end-2-backslashes] == '\\' { // stops at the opening quote at the latest
			backslashes++
		}

		// Backslashes escape each other in pairs. In \\" the quote ends the string, but in \" it is escaped, so the
		// search goes on.
		if backslashes%2 == 0 {
			return end
		}
	}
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

func skipSpace(data []byte) []byte {
	for len(data) > 0 && (data[0] == ' ' || data[0] == '\n' || data[0] == '\r' || data[0] == '\t') {
		data = data[1:]
	}
	return data
}
