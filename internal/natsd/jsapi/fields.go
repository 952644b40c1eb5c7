package jsapi

import (
	"encoding/json"
	"maps"
)

// Fields is a JSON object, or the changes to one.
type Fields map[string]any

// WithFields returns a copy of a JSON object with some fields replaced or added. All other fields are preserved,
// including those that this package doesn't know.
func WithFields(object json.RawMessage, changes Fields) json.RawMessage {
	var existing map[string]json.RawMessage
	_ = json.Unmarshal(object, &existing) // anything other than an object counts as having no fields

	merged := Fields{}
	for name, value := range existing {
		merged[name] = value
	}
	maps.Copy(merged, changes)

	encoded, _ := json.Marshal(merged) // can't fail: the values are constants, or were decoded from JSON
	return encoded
}
