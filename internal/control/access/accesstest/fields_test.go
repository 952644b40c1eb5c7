package accesstest

import (
	"reflect"
	"slices"
	"testing"
	"time"
)

// Whoever adds a field to a record must decide what each operation does with it.
func TestEveryFieldIsClassified(t *testing.T) {
	names := fieldNames()
	for _, name := range names {
		if !slices.ContainsFunc(Fields, func(f Field) bool { return f.Name == name }) {
			t.Errorf("%s has no row in Fields: say for each operation whether it keeps the field, or why not", name)
		}
	}
	seen := map[string]bool{}
	for _, f := range Fields {
		if !slices.Contains(names, f.Name) || seen[f.Name] {
			t.Errorf("Fields has %s twice, or no record has it", f.Name)
		}
		seen[f.Name] = true
		for column, fate := range reflect.ValueOf(f).Fields() {
			if fate.IsZero() {
				t.Errorf("%s is not classified for %s", f.Name, column.Name)
			}
		}
	}
}

// A round trip proves nothing about a field that is zero in every sample.
func TestEveryFieldHasASample(t *testing.T) {
	records := NewSamples(t, "x-", time.Now(), "a certificate").All()
	for _, f := range Fields {
		if !slices.ContainsFunc(records, func(record any) bool {
			value, ok := f.Value(record)
			return ok && !value.IsZero()
		}) {
			t.Errorf("%s is zero in every record of NewSamples: give it a value there", f.Name)
		}
	}
}

func TestSamplesAreValid(t *testing.T) {
	for _, record := range NewSamples(t, "x-", time.Now(), "").All() {
		if err := record.(interface{ Validate() error }).Validate(); err != nil {
			t.Errorf("%+v: %v", record, err)
		}
	}
}
