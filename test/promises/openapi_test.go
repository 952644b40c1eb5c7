package promises

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"
)

// Programs that use the API without our SDK find the same routes, may send the same
// requests, and get the same fields.
func TestAPI(t *testing.T) {
	t.Parallel()
	routes := func(r release) facts { return routeFacts(t, []byte(r.readPage(t, openAPIPage))) }
	wantPromisesKept(t, "openapi.json", routes(baseline), routes(today))
}

// schema is the part of JSON Schema that openapi.json uses.
type schema struct {
	Ref        string             `json:"$ref"`
	Type       any                `json:"type"` // a name, or a list of names
	Enum       []any              `json:"enum"`
	Properties map[string]*schema `json:"properties"`
	Required   []string           `json:"required"`
	Items      *schema            `json:"items"`
	Any        []*schema          `json:"anyOf"`
	Others     json.RawMessage    `json:"additionalProperties"` // false, or the schema of all other fields
}

type body struct {
	Ref     string                              `json:"$ref"`
	Content map[string]struct{ Schema *schema } `json:"content"`
}

type openAPI struct {
	Paths map[string]map[string]struct {
		Parameters []struct {
			Name, In string
			Required bool
			Schema   *schema
		}
		RequestBody *struct {
			body
			Required bool
		}
		Responses map[string]body
	}
	Components struct {
		Schemas   map[string]*schema
		Responses map[string]body
	}
}

// routeFacts reads openapi.json.
func routeFacts(t *testing.T, text []byte) facts {
	t.Helper()
	var doc openAPI
	if err := json.Unmarshal(text, &doc); err != nil {
		t.Fatal(err)
	}
	f := newFacts()
	for path, operations := range doc.Paths {
		for method, o := range operations {
			route := f.promise("%s %s", strings.ToUpper(method), path)
			for _, p := range o.Parameters {
				parameter := f.promise("%s takes %s %s", route, p.In, p.Name)
				if p.Required {
					f.demand(route, p.In+" "+p.Name)
				}
				doc.addRequest(f, parameter, p.Schema)
			}
			if o.RequestBody != nil {
				for kind, c := range o.RequestBody.Content {
					taken := f.promise("%s takes %s", route, kind)
					if o.RequestBody.Required {
						f.demand(route, kind)
					}
					doc.addRequest(f, taken, c.Schema)
				}
			}
			for status, r := range o.Responses {
				answer := f.promise("%s answers %s", route, status)
				if r.Ref != "" {
					r = doc.Components.Responses[r.Ref[strings.LastIndex(r.Ref, "/")+1:]]
				}
				for kind, c := range r.Content {
					doc.addResponse(f, f.promise("%s with %s", answer, kind), c.Schema)
				}
			}
		}
	}
	return f
}

// addRequest adds what a client may send: each type and value by itself, because more may
// be allowed later.
func (a *openAPI) addRequest(f facts, at string, s *schema) {
	if s = a.resolve(s); s == nil {
		return
	}
	for _, kind := range s.types() {
		f.promise("%s as %s", at, kind)
	}
	for _, v := range s.Enum {
		f.promise("%s as %v", at, v)
	}
	for name, p := range s.Properties {
		field := f.promise("%s.%s", at, name)
		if slices.Contains(s.Required, name) {
			f.demand(at, "."+name)
		}
		a.addRequest(f, field, p)
	}
	a.addRequest(f, at+"[]", s.Items)
	for _, one := range s.Any {
		a.addRequest(f, at, one)
	}
	a.addRequest(f, at+".*", s.others())
}

// addResponse adds what a client receives. The set of types is one fact, because a client may not handle
// an additional type. outer are the schemas around s, because a schema may contain itself.
func (a *openAPI) addResponse(f facts, at string, s *schema, outer ...*schema) {
	if s = a.resolve(s); s == nil {
		return
	}
	if kinds := s.types(); len(kinds) > 0 {
		f.promise("%s is %s", at, strings.Join(kinds, " or "))
	}
	if slices.Contains(outer, s) {
		return
	}
	outer = append(outer, s)
	for name, p := range s.Properties {
		if slices.Contains(s.Required, name) {
			f.promise("%s.%s is always there", at, name)
		}
		a.addResponse(f, f.promise("%s.%s", at, name), p, outer...)
	}
	a.addResponse(f, at+"[]", s.Items, outer...)
	for _, one := range s.Any {
		a.addResponse(f, at, one, outer...)
	}
	a.addResponse(f, at+".*", s.others(), outer...)
}

func (a *openAPI) resolve(s *schema) *schema {
	for s != nil && s.Ref != "" {
		s = a.Components.Schemas[s.Ref[strings.LastIndex(s.Ref, "/")+1:]]
	}
	return s
}

func (s *schema) types() []string {
	var out []string
	switch kinds := s.Type.(type) {
	case string:
		out = []string{kinds}
	case []any:
		for _, k := range kinds {
			out = append(out, fmt.Sprint(k))
		}
	}
	slices.Sort(out)
	return out
}

func (s *schema) others() *schema {
	var one *schema
	if json.Unmarshal(s.Others, &one) != nil {
		return nil
	}
	return one
}

func TestRoutesAreRead(t *testing.T) {
	const doc = `{"paths": {"/v1/users": {
		"get": {"parameters": [{"name": "all", "in": "query", "schema": {"type": "boolean"}}],
			"responses": {"200": {"content": {"application/json": {"schema": {"$ref": "#/components/schemas/Users"}}}}}},
		"post": {"requestBody": {"content": {"application/json": {"schema": {"type": "object", "required": ["key"],
			"properties": {"key": {"type": "string"}, "role": {"enum": ["member", "admin"]}}}}}}}}},
		"components": {"schemas": {
			"Users": {"type": "object", "required": ["users"], "properties": {"users": {"type": "array", "items": {"$ref": "#/components/schemas/User"}}}},
			"User": {"type": "object", "required": ["handle"], "properties": {"handle": {"type": "string"}, "age": {"type": "integer"}}}}}}`
	const list = "GET /v1/users answers 200 with application/json.users[]"
	for what, c := range map[string]struct{ change, to, want string }{
		"a new field, route":     {`"age"`, `"mail": {"type": "string"}, "age"`, ""},
		"a new value":            {`"member"`, `"member", "guest"`, ""},
		"a removed route":        {`"get"`, `"head"`, "gone: GET /v1/users"},
		"a removed parameter":    {`"all"`, `"every"`, "gone: GET /v1/users takes query all"},
		"a required parameter":   {`"in": "query"`, `"in": "query", "required": true`, "new: GET /v1/users demands query all"},
		"a renamed field":        {`"age"`, `"years"`, "gone: " + list + ".age"},
		"another type":           {`"integer"`, `"string"`, "gone: " + list + ".age is integer"},
		"null":                   {`"integer"`, `["integer", "null"]`, "gone: " + list + ".age is integer"},
		"a field may be missing": {`["handle"]`, `[]`, "gone: " + list + ".handle is always there"},
		"a refused value":        {`"member", `, "", "gone: POST /v1/users takes application/json.role as member"},
		"a required field":       {`["key"]`, `["key", "role"]`, "new: POST /v1/users takes application/json demands .role"},
	} {
		got := brokenPromises(routeFacts(t, []byte(doc)), routeFacts(t, []byte(strings.Replace(doc, c.change, c.to, 1))))
		if strings.Join(got[:min(1, len(got))], "") != c.want {
			t.Errorf("%s: %q", what, got)
		}
	}
}
