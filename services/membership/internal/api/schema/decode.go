package schema

import (
	"bytes"
	"encoding/json"
	"encoding/json/jsontext"
	"maps"
	"slices"
	"strings"
	"unicode/utf8"

	"unibus.internal/bus"
)

// DecodeJSON validates body against schema s and unmarshals it into dest. It accepts only documents that every parser
// reads in the same way: valid UTF-8, one value, no duplicate names, and only the schema's names in their exact
// spelling. (json.Unmarshal alone would accept "ROLE" for "role".)
func DecodeJSON(body []byte, s *Schema, dest any) error {
	// jsontext's own check of UTF-8 would also reject an escaped lone surrogate such as \ud800, which the API accepts.
	allowSurrogates := jsontext.AllowInvalidUTF8(true)
	if !utf8.Valid(body) || !jsontext.Value(body).IsValid(allowSurrogates) {
		return bus.E(bus.Invalid, "the body is not one JSON document in UTF-8, or has a field twice")
	}

	if err := validateValue(jsontext.NewDecoder(bytes.NewBuffer(body), allowSurrogates), s, "the body"); err != nil {
		return err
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
// messages. The document's syntax must already have been checked.
func validateValue(d *jsontext.Decoder, s *Schema, label string) error {
	token, err := d.ReadToken()
	if err != nil {
		return bus.E(bus.Invalid, "%s cannot be read", label)
	}

	switch {
	case token.Kind() == '{' && s.kind() == "object":
		return validateObject(d, s, label)
	case token.Kind() == '[' && s.kind() == "array":
		return validateArray(d, s, label)
	}
	if why := s.checkToken(token); why != "" {
		return bus.E(bus.Invalid, "%s %s", label, why)
	}
	return nil
}

// validateObject reads the rest of a JSON object from d, after its opening brace, and checks it against schema s. It
// rejects unknown and missing fields. label names the object in error messages.
func validateObject(d *jsontext.Decoder, s *Schema, label string) error {
	seen := map[string]bool{}
	for d.PeekKind() != '}' {
		token, err := d.ReadToken()
		if err != nil {
			return bus.E(bus.Invalid, "%s cannot be read", label)
		}

		name := token.String()
		fieldSchema := s.Properties[name]
		if fieldSchema == nil {
			return bus.E(bus.Invalid, "%s has an unknown field; known are %s", label,
				strings.Join(slices.Sorted(maps.Keys(s.Properties)), ", ")).WithReason(bus.ReasonUnknownField)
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

	_, err := d.ReadToken() // the closing brace
	return err
}

// validateArray reads the rest of a JSON array from d, after its opening bracket, and checks its length and items
// against schema s. label names the array in error messages.
func validateArray(d *jsontext.Decoder, s *Schema, label string) error {
	for n := int64(1); d.PeekKind() != ']'; n++ {
		if s.MaxItems != nil && n > *s.MaxItems {
			return bus.E(bus.Invalid, "%s has more than %d entries", label, *s.MaxItems)
		}
		if err := validateValue(d, s.Items, "an entry of "+label); err != nil {
			return err
		}
	}
	_, err := d.ReadToken() // the closing bracket
	return err
}
