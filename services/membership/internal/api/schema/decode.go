package schema

import (
	"bytes"
	"encoding/json"
	"errors"
	"io"
	"maps"
	"slices"
	"strings"
	"unicode/utf8"

	"unibus.internal/bus"
)

// DecodeJSON validates body against schema s and unmarshals it into dest. It accepts only documents that every parser
// reads in the same way: valid UTF-8, one value, no duplicate names, and only the schema's names in their exact
// spelling. (encoding/json alone would accept "ROLE" for "role".) It checks nested values only as deep as the schema
// goes.
func DecodeJSON(body []byte, s *Schema, dest any) error {
	if !utf8.Valid(body) || !json.Valid(body) {
		return bus.E(bus.Invalid, "the body is not one JSON document in UTF-8")
	}

	d := json.NewDecoder(bytes.NewReader(body))
	d.UseNumber()
	if err := validateValue(d, s, "the body"); err != nil {
		return err
	}
	if _, err := d.Token(); !errors.Is(err, io.EOF) {
		return bus.E(bus.Invalid, "the body holds more than one JSON document")
	}

	if err := json.Unmarshal(body, dest); err != nil {
		// The text of err may quote the body, so the client does not get it.
		e := bus.E(bus.Invalid, "the body does not match the schema: see /openapi.json")
		e.Err = err
		return e
	}
	return nil
}

// validateValue reads the next JSON value from d and checks it against schema s. label names the value in error
// messages. The document must already have passed json.Valid.
func validateValue(d *json.Decoder, s *Schema, label string) error {
	token, err := d.Token()
	if err != nil {
		return bus.E(bus.Invalid, "%s cannot be read", label)
	}

	delim, isContainer := token.(json.Delim)
	switch {
	case !isContainer:
		if problem := s.check(token); problem != "" {
			return bus.E(bus.Invalid, "%s %s", label, problem)
		}
		return nil
	case delim == '{' && s.kind() == "object":
		return validateObject(d, s, label)
	case delim == '[' && s.kind() == "array":
		return validateArray(d, s, label)
	}
	return bus.E(bus.Invalid, "%s must be %s", label, withArticle(s.kind()))
}

// validateObject reads the rest of a JSON object from d, after its opening brace, and checks it against schema s. It
// rejects unknown, duplicate and missing fields. label names the object in error messages.
func validateObject(d *json.Decoder, s *Schema, label string) error {
	seen := map[string]bool{}
	for d.More() {
		token, err := d.Token()
		name, ok := token.(string)
		if err != nil || !ok {
			return bus.E(bus.Invalid, "%s cannot be read", label)
		}

		fieldSchema := s.Properties[name]
		switch {
		case fieldSchema == nil:
			return bus.E(bus.Invalid, "%s has an unknown field; known are %s", label,
				strings.Join(slices.Sorted(maps.Keys(s.Properties)), ", ")).WithReason(bus.ReasonUnknownField)
		case seen[name]:
			return bus.E(bus.Invalid, "%s has the field %s twice", label, name)
		}
		seen[name] = true
		if err := validateValue(d, fieldSchema, name); err != nil {
			return err
		}
	}

	for _, name := range s.Required {
		if !seen[name] {
			return bus.E(bus.Invalid, "%s is missing the required field %s", label, name)
		}
	}

	_, err := d.Token() // the closing brace
	return err
}

// validateArray reads the rest of a JSON array from d, after its opening bracket, and checks its length and items
// against schema s. label names the array in error messages.
func validateArray(d *json.Decoder, s *Schema, label string) error {
	for n := int64(1); d.More(); n++ {
		if s.MaxItems != nil && n > *s.MaxItems {
			return bus.E(bus.Invalid, "%s has more than %d entries", label, *s.MaxItems)
		}
		if err := validateValue(d, s.Items, "an entry of "+label); err != nil {
			return err
		}
	}
	_, err := d.Token() // the closing bracket
	return err
}
