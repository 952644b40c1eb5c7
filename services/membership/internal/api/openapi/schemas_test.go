package openapi

import (
	"encoding/json"
	"os"
	"testing"
)

// No description outlives its schema. A test of package api keeps the published document current.
func TestEveryDescriptionHasASchema(t *testing.T) {
	published, err := os.ReadFile("../../../../../docs/reference/openapi.json")
	if err != nil {
		t.Fatal(err)
	}
	var doc struct {
		Components struct{ Schemas map[string]any }
	}
	if err := json.Unmarshal(published, &doc); err != nil {
		t.Fatal(err)
	}
	for name := range schemaDescriptions {
		if _, ok := doc.Components.Schemas[name]; !ok {
			t.Errorf("schemaDescriptions describes %s, which isn't a schema", name)
		}
	}
}
