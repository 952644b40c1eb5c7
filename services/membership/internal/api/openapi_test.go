package api

import (
	"bytes"
	"encoding/json"
	"net/http"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/go-chi/chi/v5"

	"unibus.internal/internal/health/scrape"
	"unibus.internal/services/membership/internal/api/schema"
	"unibus.internal/services/membership/internal/api/webhook"
)

// docs/reference/openapi.json is the document that the service returns. UNIBUS_UPDATE=1
// rewrites it.
func TestOpenAPIIsDocumented(t *testing.T) {
	const page = "../../../../docs/reference/openapi.json"
	got := openAPIDocument("v1")
	if os.Getenv("UNIBUS_UPDATE") != "" {
		if err := os.WriteFile(page, got, 0o644); err != nil {
			t.Fatal(err)
		}
	}
	want, err := os.ReadFile(page)
	if err != nil || !bytes.Equal(got, want) {
		t.Errorf("docs/reference/openapi.json is not what is served (%v): UNIBUS_UPDATE=1 go test -run OpenAPI ./services/membership/internal/api", err)
	}
}

// Every operation has its own id, a summary, and examples that the service would
// accept.
func TestOperationsAreDescribed(t *testing.T) {
	ids := map[string]bool{}
	for _, o := range operations() {
		if ids[o.ID] || o.ID == "" || o.Summary == "" || o.Tag == "" || o.Response == nil {
			t.Errorf("%s %s (%s) is not described, or twice", o.Method, o.Path, o.ID)
		}
		ids[o.ID] = true
		if strings.Count(o.Path, "{") != countPathParams(o) {
			t.Errorf("%s: the parameters are not those of %s", o.ID, o.Path)
		}
		if o.Shape.Body == nil {
			continue
		}
		example, err := json.Marshal(o.Body)
		if err != nil {
			t.Fatal(err)
		}
		if err := schema.DecodeJSON(example, o.Shape.Body, new(any)); err != nil {
			t.Errorf("%s would refuse its own example: %v", o.ID, err)
		}
	}
}

func countPathParams(o operation) (n int) {
	for _, p := range o.Shape.Params {
		if p.Location == "path" && strings.Contains(o.Path, "{"+p.Name+"}") {
			n++
		}
	}
	return n
}

// The document lists every route.
func TestOpenAPIListsEveryRoute(t *testing.T) {
	var doc struct {
		Paths map[string]map[string]any
	}
	if err := json.Unmarshal(openAPIDocument("v1"), &doc); err != nil {
		t.Fatal(err)
	}
	var documented []string
	// Server.serveHTTP handles these routes before the router.
	served := []string{
		"POST " + webhook.PostPath, "POST " + webhook.PostPath + "/{secret}", "GET " + webhook.ReadPath,
		"GET " + scrape.MembershipPath, "GET " + scrape.AuthcalloutPath,
	}
	for path, methods := range doc.Paths {
		for method := range methods {
			documented = append(documented, strings.ToUpper(method)+" "+path)
		}
	}
	s, _ := newTestServer(t, nil)
	if err := chi.Walk(s.routes, func(method, route string, _ http.Handler, _ ...func(http.Handler) http.Handler) error {
		isProbeVariant := method == http.MethodHead || method == http.MethodOptions // these respond like GET
		if !isProbeVariant {
			served = append(served, method+" "+route)
		}
		return nil
	}); err != nil {
		t.Fatal(err)
	}
	slices.Sort(documented)
	slices.Sort(served)
	if !slices.Equal(documented, served) {
		t.Errorf("documented %q\nserved %q", documented, served)
	}
}

// Every schema, tag, route, query parameter and response has a description, and every tag in use is declared.
func TestOpenAPIDescribesEverything(t *testing.T) {
	type item struct {
		Name, In, Description string
		Ref                   string `json:"$ref"`
	}
	var doc struct {
		Tags  []item
		Paths map[string]map[string]struct {
			Summary, Description string
			Tags                 []string
			Parameters           []item
			Responses            map[string]item
		}
		Components struct{ Schemas, Responses map[string]item }
	}
	if err := json.Unmarshal(openAPIDocument("v1"), &doc); err != nil {
		t.Fatal(err)
	}
	wantText := func(what, text string) {
		t.Helper()
		if text == "" {
			t.Errorf("%s has no description", what)
		}
	}

	for name, s := range doc.Components.Schemas {
		wantText("schema "+name, s.Description)
	}
	for status, response := range doc.Components.Responses {
		wantText("response "+status, response.Description)
	}

	tagDescriptions := map[string]string{}
	for _, tag := range doc.Tags {
		tagDescriptions[tag.Name] = tag.Description
		wantText("tag "+tag.Name, tag.Description)
	}
	for path, methods := range doc.Paths {
		for method, o := range methods {
			route := method + " " + path
			wantText("the summary of "+route, o.Summary)
			wantText(route, o.Description)
			for _, tag := range o.Tags {
				wantText("tag "+tag+" of "+route, tagDescriptions[tag])
			}
			for _, p := range o.Parameters {
				if p.In != "path" {
					wantText("parameter "+p.Name+" of "+route, p.Description)
				}
			}
			for status, response := range o.Responses {
				wantText("response "+status+" of "+route, response.Description+response.Ref)
			}
		}
	}
}
