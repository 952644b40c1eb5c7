// Package openapi sends API requests to a test cluster, and fails the test if a response doesn't match the node's
// /openapi.json.
package openapi

import (
	"bytes"
	"fmt"
	"net/http"
	"regexp"
	"strings"
	"testing"

	"github.com/santhosh-tekuri/jsonschema/v6"

	"unibus.internal/bus"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
)

// World is a cluster with an admin and two members.
type World struct {
	*team.World
	Doc         *Document
	AdminClient *Client      // of the admin
	Alice, Bob  *team.Person // members
}

// Start starts a cluster, reads the document of node 1, and adds alice and bob.
func Start(t testing.TB, o cluster.Options) *World {
	t.Helper()
	w := &World{World: team.Start(t, o)}
	w.Doc = Read(t, w.World)
	w.AdminClient = w.As(w.Admin)
	w.Alice = w.Add(t, "alice")
	w.Bob = w.Add(t, "bob")
	return w
}

// As returns a client of node 1 for a person.
func (w *World) As(p *team.Person) *Client { return &Client{w.API(1, p), w.Doc} }

// Add registers a new person as a member.
func (w *World) Add(t testing.TB, handle string) *team.Person {
	t.Helper()
	p := team.NewPerson(t, handle)
	c := w.AdminClient.Want(t, http.StatusCreated, "POST", "/v1/users",
		map[string]any{"sign_pub": p.Key().NKey(), "handle": handle, "role": "member"}).Change(t)
	if !c.Verified || c.Revision == 0 || c.Already {
		t.Fatalf("add %s: %+v", handle, c)
	}
	return p
}

// Document is /openapi.json.
type Document struct {
	Raw       map[string]any
	Succeeded map[string]bool // the operationIds that have succeeded
	schema    *jsonschema.Compiler
}

const documentURL = "https://unibus.internal/openapi.json"

// SpecialRoutes lists the documented paths that don't follow the conventions of the signed JSON API, apart from /nats and
// the health checks. Tests that call every route can't call these, so each has tests of its own.
var SpecialRoutes = []string{
	"/hooks", "/hooks/{secret}", "/read", "/v1/line", "/metrics/membership", "/metrics/authcallout", "/openapi.json",
}

// Read returns the document of node 1, without SpecialRoutes.
func Read(t testing.TB, w *team.World) *Document {
	t.Helper()
	resp := w.API(1, nil).Want(t, http.StatusOK, "GET", "/openapi.json", nil)
	parsed, err := jsonschema.UnmarshalJSON(bytes.NewReader(resp.Body))
	if err != nil {
		t.Fatal(err)
	}
	d := &Document{Raw: parsed.(map[string]any), schema: jsonschema.NewCompiler(), Succeeded: map[string]bool{}}
	for _, path := range SpecialRoutes {
		delete(d.Raw["paths"].(map[string]any), path)
	}
	d.schema.DefaultDraft(jsonschema.Draft2020)
	d.schema.AssertFormat()
	if err := d.schema.AddResource(documentURL, parsed); err != nil {
		t.Fatal(err)
	}
	return d
}

// Operation returns the documented operation of a request, and the template of its
// path. The operation is nil if there is none.
func (d *Document) Operation(method, path string) (template string, op map[string]any) {
	path, _, _ = strings.Cut(path, "?")
	for template, item := range d.Raw["paths"].(map[string]any) {
		form := "^" + regexp.MustCompile(`\{[a-z]+\}`).ReplaceAllString(template, "[^/]+") + "$"
		op, ok := item.(map[string]any)[strings.ToLower(method)].(map[string]any)
		hasOwnTemplate := d.Raw["paths"].(map[string]any)[path] != nil
		if ok && (template == path || (!hasOwnTemplate && regexp.MustCompile(form).MatchString(path))) {
			return template, op
		}
	}
	return "", nil
}

// Schema compiles the schema at a JSON pointer, such as "#/components/schemas/User".
func (d *Document) Schema(pointer string) (*jsonschema.Schema, error) {
	return d.schema.Compile(documentURL + pointer)
}

// Check returns an error unless the document describes this response. If the document does not have the
// operation, Check accepts every response.
func (d *Document) Check(method, path string, r *team.Response) error {
	template, op := d.Operation(method, path)
	if op == nil {
		return nil
	}
	status := fmt.Sprint(r.Status)
	documented, ok := op["responses"].(map[string]any)[status].(map[string]any)
	if !ok {
		return fmt.Errorf("status %s is not documented", status)
	}
	d.Succeeded[op["operationId"].(string)] = d.Succeeded[op["operationId"].(string)] || r.Status < 300
	location := "#/paths/" + EscapePointer(template) + "/" + strings.ToLower(method) + "/responses/" + status
	if ref, ok := documented["$ref"].(string); ok {
		location = ref
	}
	kind := r.Header.Get("Content-Type")
	schema, err := d.Schema(location + "/content/" + EscapePointer(kind) + "/schema")
	if err != nil {
		return fmt.Errorf("content type %q is not documented: %w", kind, err)
	}
	if strings.HasPrefix(template, "/v1/") && r.Header.Get("X-Request-Id") == "" {
		return fmt.Errorf("no X-Request-Id")
	}
	if kind == "application/octet-stream" {
		return nil
	}
	value, err := jsonschema.UnmarshalJSON(bytes.NewReader(r.Body))
	if err != nil {
		return err
	}
	return schema.Validate(value)
}

// EscapePointer returns a key as one part of a JSON pointer in a URL.
func EscapePointer(key string) string {
	key = strings.ReplaceAll(strings.ReplaceAll(key, "~", "~0"), "/", "~1")
	return strings.NewReplacer("{", "%7B", "}", "%7D", "+", "%2B").Replace(key)
}

// Client is a team.Client that fails the test if the document does not describe a response.
type Client struct {
	*team.Client
	doc *Document
}

// Do sends body as JSON, or nothing if it is nil.
func (c *Client) Do(t testing.TB, method, path string, body any) *team.Response {
	t.Helper()
	return c.check(t, method, path, c.Client.Do(t, method, path, body))
}

// Want is like that of team.Client.
func (c *Client) Want(t testing.TB, status int, method, path string, body any) *team.Response {
	t.Helper()
	return c.check(t, method, path, c.Client.Want(t, status, method, path, body))
}

func (c *Client) check(t testing.TB, method, path string, r *team.Response) *team.Response {
	t.Helper()
	if err := c.doc.Check(method, path, r); err != nil {
		t.Errorf("%s %s answered %s\nwhich is not documented: %v", method, path, r, err)
	}
	return r
}

// MustChange requests a change, and fails the test unless the change is confirmed on all nodes.
func (c *Client) MustChange(t testing.TB, method, path string, body any) bus.Change {
	t.Helper()
	ch := c.Want(t, http.StatusOK, method, path, body).Change(t)
	if !ch.Verified || ch.Revision == 0 {
		t.Fatalf("%s %s: %+v", method, path, ch)
	}
	return ch
}
