package jsapi

import "encoding/json"

// Fields is a JSON object, or the changes to one.
type Fields map[string]any

// WithFields returns a JSON object with some fields replaced. All others stay as they are, also those that no type here knows.
func WithFields(object json.RawMessage, changes Fields) json.RawMessage {
	var present map[string]json.RawMessage
	_ = json.Unmarshal(object, &present) // what is no object has no fields
	all := Fields{}
	for name, value := range present {
		all[name] = value
	}
	for name, value := range changes {
		all[name] = value
	}
	changed, _ := json.Marshal(all) // the values are constants, or were decoded from JSON
	return changed
}
