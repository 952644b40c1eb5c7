package api

import (
	"bytes"
	"encoding/json"
	"errors"
	"io"
	"maps"
	"mime"
	"net/http"
	"net/url"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/go-chi/chi/v5"

	"unibus.internal/bus"
)

func invalidf(format string, args ...any) error { return bus.E(bus.Invalid, format, args...) }

// decodeJSON validates body against schema s and unmarshals it into dest. It accepts only documents that every parser
// reads in the same way: valid UTF-8, one value, no duplicate names, and only the schema's names in their exact
// spelling. (encoding/json alone would accept "ROLE" for "role".) It checks nested values only as deep as the schema
// goes.
func decodeJSON(body []byte, s *schema, dest any) error {
	if !utf8.Valid(body) || !json.Valid(body) {
		return invalidf("the body is not one JSON document in UTF-8")
	}

	d := json.NewDecoder(bytes.NewReader(body))
	d.UseNumber()
	if err := validateValue(d, s, "the body"); err != nil {
		return err
	}
	if _, err := d.Token(); !errors.Is(err, io.EOF) {
		return invalidf("the body holds more than one JSON document")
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
func validateValue(d *json.Decoder, s *schema, label string) error {
	token, err := d.Token()
	if err != nil {
		return invalidf("%s cannot be read", label)
	}

	delim, isContainer := token.(json.Delim)
	switch {
	case !isContainer:
		if problem := s.check(token); problem != "" {
			return invalidf("%s %s", label, problem)
		}
		return nil
	case delim == '{' && s.kind() == "object":
		return validateObject(d, s, label)
	case delim == '[' && s.kind() == "array":
		return validateArray(d, s, label)
	}
	return invalidf("%s must be %s", label, withArticle(s.kind()))
}

// validateObject reads the rest of a JSON object from d, after its opening brace, and checks it against schema s. It
// rejects unknown, duplicate and missing fields. label names the object in error messages.
func validateObject(d *json.Decoder, s *schema, label string) error {
	seen := map[string]bool{}
	for d.More() {
		token, err := d.Token()
		name, ok := token.(string)
		if err != nil || !ok {
			return invalidf("%s cannot be read", label)
		}

		fieldSchema := s.Properties[name]
		switch {
		case fieldSchema == nil:
			return bus.E(bus.Invalid, "%s has an unknown field; known are %s", label,
				strings.Join(slices.Sorted(maps.Keys(s.Properties)), ", ")).WithReason(bus.ReasonUnknownField)
		case seen[name]:
			return invalidf("%s has the field %s twice", label, name)
		}
		seen[name] = true
		if err := validateValue(d, fieldSchema, name); err != nil {
			return err
		}
	}

	for _, name := range s.Required {
		if !seen[name] {
			return invalidf("%s is missing the required field %s", label, name)
		}
	}

	_, err := d.Token() // the closing brace
	return err
}

// validateArray reads the rest of a JSON array from d, after its opening bracket, and checks its length and items
// against schema s. label names the array in error messages.
func validateArray(d *json.Decoder, s *schema, label string) error {
	for n := int64(1); d.More(); n++ {
		if s.MaxItems != nil && n > *s.MaxItems {
			return invalidf("%s has more than %d entries", label, *s.MaxItems)
		}
		if err := validateValue(d, s.Items, "an entry of "+label); err != nil {
			return err
		}
	}
	_, err := d.Token() // the closing bracket
	return err
}

// parameter is a field of a request in the path, the query or a header.
type parameter struct {
	name, location string // location is path, query or header
	fieldIndex     []int
	schema         *schema
}

// requestShape describes the parameters and the body of one operation.
type requestShape struct {
	params []parameter
	body   *schema // nil: a body is not allowed
}

// newRequestShape derives an operation's parameters and body schema from t, the handler's request struct. Fields tagged
// path, query or header are parameters; fields tagged json form the body.
func newRequestShape(t reflect.Type) *requestShape {
	s := &requestShape{}
	builder := &schemaBuilder{forRequest: true}
	for _, f := range reflect.VisibleFields(t) {
		for _, location := range []string{"path", "query", "header"} {
			if name := f.Tag.Get(location); name != "" {
				p := parameter{name: name, location: location, fieldIndex: f.Index, schema: builder.schemaFor(f.Type)}
				applyTags(p.schema, f.Tag)
				s.params = append(s.params, p)
			}
		}
	}

	if body := builder.objectSchema(t); len(body.Properties) > 0 {
		s.body = body
	}
	return s
}

// bind decodes a request's parameters and body into the struct that dest points to. It returns a bus.Invalid error if
// the request does not match the shape.
func (s *requestShape) bind(r *http.Request, body []byte, dest any) error {
	destStruct := reflect.ValueOf(dest).Elem()
	query, err := url.ParseQuery(r.URL.RawQuery)
	if err != nil {
		return invalidf("the URL's query string is malformed")
	}

	knownQueryParams := map[string]bool{}
	for _, p := range s.params {
		var values []string
		switch p.location {
		case "path":
			value := chi.URLParam(r, p.name)

			// chi leaves a parameter escaped if the URL has a RawPath, which happens when the client's escaping differs
			// from Go's. Only file names can contain such characters, so unescape only those.
			if unescaped, err := url.PathUnescape(value); err == nil && r.URL.RawPath != "" &&
				destStruct.FieldByIndex(p.fieldIndex).Type() == reflect.TypeFor[bus.BlobName]() {
				value = unescaped
			}
			values = []string{value}
		case "query":
			knownQueryParams[p.name] = true
			values = query[p.name]
		case "header":
			values = r.Header.Values(p.name)
		}

		if len(values) > 1 {
			return invalidf("%s is given twice", p.name)
		}
		if len(values) == 0 {
			if defaultValue, ok := p.schema.Default.(int64); ok { // only integer defaults are filled in
				destStruct.FieldByIndex(p.fieldIndex).SetInt(defaultValue)
			}
			continue
		}
		// An unset variable in a script must not turn a filter off. Only the cursor is empty for the first page.
		if p.location == "query" && p.name != "after" && values[0] == "" {
			return invalidf("%s has an empty value: give it one, or omit the parameter", p.name)
		}
		if err := p.parseInto(destStruct.FieldByIndex(p.fieldIndex), values[0]); err != nil {
			return err
		}
	}

	for name := range query {
		if !knownQueryParams[name] {
			return invalidf("the query has an unknown parameter")
		}
	}

	switch {
	case s.body == nil && len(body) > 0:
		return invalidf("this route does not accept a request body")
	case s.body == nil:
		return nil
	case !isJSON(r.Header.Values("Content-Type")):
		return invalidf("the body must have Content-Type: application/json")
	}
	return decodeJSON(body, s.body, dest)
}

// isJSON reports whether a request has exactly one Content-Type header, and that header is application/json with no
// parameter other than charset=utf-8.
func isJSON(contentType []string) bool {
	if len(contentType) != 1 {
		return false
	}
	mediaType, params, err := mime.ParseMediaType(contentType[0])
	if err != nil || mediaType != "application/json" {
		return false
	}
	isUTF8 := len(params) == 1 && strings.EqualFold(params["charset"], "utf-8")
	return len(params) == 0 || isUTF8
}

// parseInto validates text against the parameter's schema, and stores the parsed value in field.
func (p parameter) parseInto(field reflect.Value, text string) error {
	// The schema checks JSON values, so convert text to the equivalent one.
	var jsonValue any = text
	switch p.schema.kind() {
	case "integer":
		jsonValue = json.Number(text)
	case "boolean":
		if text != "true" && text != "false" {
			return invalidf("%s must be true or false", p.name)
		}
		jsonValue = text == "true"
	}
	if problem := p.schema.check(jsonValue); problem != "" {
		return invalidf("%s %s", p.name, problem)
	}

	n, _ := strconv.ParseInt(text, 10, 64) // for integer fields, the schema check has already parsed it
	switch field.Kind() {
	case reflect.Bool:
		field.SetBool(text == "true")
	case reflect.Int:
		field.SetInt(n)
	case reflect.Uint64:
		field.SetUint(uint64(n))
	case reflect.String:
		field.SetString(text)
	default: // time.Time
		t, _ := time.Parse(time.RFC3339, text) // the schema check has already parsed it
		field.Set(reflect.ValueOf(t))
	}
	return nil
}

// revision returns the record revision that an If-Match header requires, or 0 if any revision will do.
func (t revisionTag) revision() uint64 {
	n, err := strconv.ParseUint(strings.Trim(string(t), `"`), 10, 64)
	if err != nil {
		return 0 // the header is missing or *
	}
	return n
}
