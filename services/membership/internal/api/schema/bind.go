package schema

import (
	"mime"
	"net/http"
	"net/url"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/go-chi/chi/v5"

	"unibus.internal/bus"
)

// Parameter is a field of a request in the path, the query or a header.
type Parameter struct {
	Name, Location string // location is path, query or header
	fieldIndex     []int
	Schema         *Schema
}

// RequestShape describes the parameters and the body of one operation.
type RequestShape struct {
	Params []Parameter
	Body   *Schema // nil: a body is not allowed
}

// NewRequestShape derives an operation's parameters and body schema from t, the handler's request struct. Fields tagged
// path, query or header are parameters; fields tagged json form the body.
func NewRequestShape(t reflect.Type) *RequestShape {
	s := &RequestShape{}
	builder := &Builder{forRequest: true}
	for _, f := range reflect.VisibleFields(t) {
		for _, location := range []string{"path", "query", "header"} {
			if name := f.Tag.Get(location); name != "" {
				p := Parameter{Name: name, Location: location, fieldIndex: f.Index, Schema: builder.For(f.Type)}
				applyTags(p.Schema, f.Tag)
				s.Params = append(s.Params, p)
			}
		}
	}

	if body := builder.objectSchema(t); len(body.Properties) > 0 {
		s.Body = body
	}
	return s
}

// Bind decodes a request's parameters and body into the struct that dest points to. It returns a bus.Invalid error if
// the request does not match the shape.
func (s *RequestShape) Bind(r *http.Request, body []byte, dest any) error {
	destStruct := reflect.ValueOf(dest).Elem()
	query, err := url.ParseQuery(r.URL.RawQuery)
	if err != nil {
		return bus.E(bus.Invalid, "the URL's query string is malformed")
	}

	for _, p := range s.Params {
		field := destStruct.FieldByIndex(p.fieldIndex)
		if err := p.store(field, p.valuesIn(r, query, field.Type())); err != nil {
			return err
		}
	}

	for name := range query {
		isKnown := slices.ContainsFunc(s.Params, func(p Parameter) bool { return p.Location == "query" && p.Name == name })
		if !isKnown {
			return bus.E(bus.Invalid, "the query has an unknown parameter")
		}
	}

	switch {
	case s.Body == nil && len(body) > 0:
		return bus.E(bus.Invalid, "this route does not accept a request body")
	case s.Body == nil:
		return nil
	case !IsJSON(r.Header.Values("Content-Type")):
		return bus.E(bus.Invalid, "the body must have Content-Type: application/json")
	}
	return DecodeJSON(body, s.Body, dest)
}

// IsJSON reports whether a request has exactly one Content-Type header, and that header is application/json with no
// parameter other than charset=utf-8.
func IsJSON(contentType []string) bool {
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

// valuesIn returns the values that request r, whose parsed query is query, has for the parameter.
func (p Parameter) valuesIn(r *http.Request, query url.Values, fieldType reflect.Type) []string {
	switch p.Location {
	case "query":
		return query[p.Name]
	case "header":
		return r.Header.Values(p.Name)
	}

	// chi leaves a path parameter escaped if the URL has a RawPath, which happens when the client's escaping differs
	// from Go's. Only file names can contain such characters, so unescape only those.
	value := chi.URLParam(r, p.Name)
	if r.URL.RawPath != "" && fieldType == reflect.TypeFor[bus.BlobName]() {
		if unescaped, err := url.PathUnescape(value); err == nil {
			value = unescaped
		}
	}
	return []string{value}
}

// store sets field to the one value in values, or to the parameter's default if there is none.
func (p Parameter) store(field reflect.Value, values []string) error {
	if len(values) > 1 {
		return bus.E(bus.Invalid, "%s is given twice", p.Name)
	}
	if len(values) == 0 {
		if defaultValue, ok := p.Schema.Default.(int64); ok { // only integer defaults are filled in
			field.SetInt(defaultValue)
		}
		return nil
	}

	// An unset variable in a script must not turn a filter off. Only the cursor is empty for the first page.
	if p.Location == "query" && p.Name != "after" && values[0] == "" {
		return bus.E(bus.Invalid, "%s has an empty value: give it one, or omit the parameter", p.Name)
	}
	return p.parseInto(field, values[0])
}

// parseInto validates text against the parameter's schema, and stores the parsed value in field.
func (p Parameter) parseInto(field reflect.Value, text string) error {
	if why := p.Schema.checkText(text); why != "" {
		return bus.E(bus.Invalid, "%s %s", p.Name, why)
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
