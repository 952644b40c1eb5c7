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

// decodeJSON parses a JSON document. It accepts only documents that every parser
// understands in the same way: valid UTF-8, one value, no duplicate names, and
// only the names of the schema in their exact spelling. (Go alone would accept
// "ROLE" for "role".) It checks nested values only as deep as the schema goes.
func decodeJSON(body []byte, s *schema, into any) error {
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
	if err := json.Unmarshal(body, into); err != nil {
		// The text of err may quote the body, so the client does not get it.
		e := bus.E(bus.Invalid, "the body does not match the schema: see /openapi.json")
		e.Err = err
		return e
	}
	return nil
}

// validateValue reads the next JSON value from d and checks it against schema s. at names the value in error messages.
// The document must already have passed json.Valid.
func validateValue(d *json.Decoder, s *schema, at string) error {
	t, err := d.Token()
	if err != nil {
		return invalidf("%s cannot be read", at)
	}
	delim, composed := t.(json.Delim)
	switch {
	case !composed:
		if why := s.check(t); why != "" {
			return invalidf("%s %s", at, why)
		}
		return nil
	case delim == '{' && s.kind() == "object":
		return validateObject(d, s, at)
	case delim == '[' && s.kind() == "array":
		return validateArray(d, s, at)
	}
	return invalidf("%s must be %s", at, withArticle(s.kind()))
}

func validateObject(d *json.Decoder, s *schema, at string) error {
	seen := map[string]bool{}
	for d.More() {
		t, err := d.Token()
		name, ok := t.(string)
		if err != nil || !ok {
			return invalidf("%s cannot be read", at)
		}
		p := s.Properties[name]
		switch {
		case p == nil:
			return bus.E(bus.Invalid, "%s has an unknown field; known are %s", at, // frozen text
				strings.Join(slices.Sorted(maps.Keys(s.Properties)), ", ")).WithReason(bus.ReasonUnknownField)
		case seen[name]:
			return invalidf("%s has the field %s twice", at, name)
		}
		seen[name] = true
		if err := validateValue(d, p, name); err != nil {
			return err
		}
	}
	for _, name := range s.Required {
		if !seen[name] {
			return invalidf("%s is missing the required field %s", at, name)
		}
	}
	_, err := d.Token() // the closing brace
	return err
}

func validateArray(d *json.Decoder, s *schema, at string) error {
	for n := int64(1); d.More(); n++ {
		if s.MaxItems != nil && n > *s.MaxItems {
			return invalidf("%s has more than %d entries", at, *s.MaxItems)
		}
		if err := validateValue(d, s.Items, "an entry of "+at); err != nil {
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
	builder := &schemaBuilder{inline: true}
	for _, f := range reflect.VisibleFields(t) {
		for _, in := range []string{"path", "query", "header"} {
			if name := f.Tag.Get(in); name != "" {
				p := parameter{name: name, location: in, fieldIndex: f.Index, schema: builder.schemaFor(f.Type)}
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

// bind decodes a request's parameters and body into the struct that into points to. It returns a bus.Invalid error if
// the request does not match the shape.
func (s *requestShape) bind(r *http.Request, body []byte, into any) error {
	v := reflect.ValueOf(into).Elem()
	query, err := url.ParseQuery(r.URL.RawQuery)
	if err != nil {
		return invalidf("the URL's query string is malformed")
	}
	known := map[string]bool{}
	for _, p := range s.params {
		var values []string
		switch p.location {
		case "path":
			value := chi.URLParam(r, p.name)
			if plain, err := url.PathUnescape(value); err == nil && r.URL.RawPath != "" &&
				v.FieldByIndex(p.fieldIndex).Type() == reflect.TypeFor[bus.BlobName]() {
				value = plain // clients escape different characters, and file names may contain them
			}
			values = []string{value}
		case "query":
			known[p.name] = true
			values = query[p.name]
		case "header":
			values = r.Header.Values(p.name)
		}
		if len(values) > 1 {
			return invalidf("%s is given twice", p.name)
		}
		if len(values) == 0 {
			if d, ok := p.schema.Default.(int64); ok {
				v.FieldByIndex(p.fieldIndex).SetInt(d)
			}
			continue
		}
		if err := p.parseInto(v.FieldByIndex(p.fieldIndex), values[0]); err != nil {
			return err
		}
	}
	for name := range query {
		if !known[name] {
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
	return decodeJSON(body, s.body, into)
}

func isJSON(contentType []string) bool {
	if len(contentType) != 1 {
		return false
	}
	kind, params, err := mime.ParseMediaType(contentType[0])
	if err != nil || kind != "application/json" {
		return false
	}
	isUTF8 := len(params) == 1 && strings.EqualFold(params["charset"], "utf-8")
	return len(params) == 0 || isUTF8
}

// parseInto parses one parameter according to the type of its field.
func (p parameter) parseInto(f reflect.Value, text string) error {
	var v any = text
	switch p.schema.kind() {
	case "integer":
		v = json.Number(text)
	case "boolean":
		if text != "true" && text != "false" {
			return invalidf("%s must be true or false", p.name)
		}
		v = text == "true"
	}
	if why := p.schema.check(v); why != "" {
		return invalidf("%s %s", p.name, why)
	}
	n, _ := strconv.ParseInt(text, 10, 64) // check has parsed it
	switch f.Kind() {
	case reflect.Bool:
		f.SetBool(text == "true")
	case reflect.Int:
		f.SetInt(n)
	case reflect.Uint64:
		f.SetUint(uint64(n))
	case reflect.String:
		f.SetString(text)
	default:
		t, _ := time.Parse(time.RFC3339, text) // check has parsed it
		f.Set(reflect.ValueOf(t))
	}
	return nil
}

// revision returns the revision in If-Match, or 0 for any.
func (t revisionTag) revision() uint64 {
	n, err := strconv.ParseUint(strings.Trim(string(t), `"`), 10, 64)
	if err != nil {
		return 0 // the header is missing or *
	}
	return n
}
