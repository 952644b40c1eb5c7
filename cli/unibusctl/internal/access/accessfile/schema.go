package accessfile

import _ "embed"

// TestSchemaIsCurrent generates it from File, so that unibusctl needs no library for it.
//
//go:embed schema.json
var schema string

// Schema returns the JSON Schema of an access file. It checks names and types; Parse and the planner check much more.
func Schema() []byte { return []byte(schema) }
