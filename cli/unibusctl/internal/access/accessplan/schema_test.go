package accessplan

import (
	"encoding/json"
	"io/fs"
	"regexp"
	"strings"
	"testing"

	"github.com/google/jsonschema-go/jsonschema"
	"go.yaml.in/yaml/v3"

	"unibus.internal/cli/unibusctl/internal/access/accessfile"
	"unibus.internal/docs"
)

// validateBySchema reads text as an editor does, for which a date is a string.
func validateBySchema(t *testing.T, text string) error {
	t.Helper()
	var s jsonschema.Schema
	if err := json.Unmarshal(accessfile.Schema(), &s); err != nil {
		t.Fatal(err)
	}
	resolved, err := s.Resolve(nil)
	if err != nil {
		t.Fatal(err)
	}
	var document, instance any
	if err := yaml.Unmarshal([]byte(text), &document); err != nil {
		t.Fatalf("%v\n%s", err, text)
	}
	asJSON, err := json.Marshal(document)
	if err != nil || json.Unmarshal(asJSON, &instance) != nil {
		t.Fatalf("%v\n%s", err, text)
	}
	return resolved.Validate(instance)
}

var (
	yamlBlockPattern   = regexp.MustCompile("(?s)```yaml\n(.*?)```")
	accessStartPattern = regexp.MustCompile(`^(#.*\n)*(version: \d|sso:|users:|rooms:)`)
)

// Parse and the schema both accept the access files of the manual, and an export with everything in it.
func TestSchemaAcceptsManualAndExport(t *testing.T) {
	if testing.Short() {
		t.Skip("exhaustive")
	}

	exported, err := Export(stateWithFleet(t)).Bytes()
	if err != nil {
		t.Fatal(err)
	}
	files := []string{string(exported), savedFile}
	pages, _ := fs.Glob(docs.Guides, "*/*.md") // the pattern is valid
	for _, page := range pages {
		text, err := docs.Guides.ReadFile(page)
		if err != nil {
			t.Fatal(err)
		}
		for _, block := range yamlBlockPattern.FindAllStringSubmatch(string(text), -1) {
			isExcerpt := strings.HasPrefix(block[1], "sso:") && !strings.Contains(block[1], "issuer:")
			if accessStartPattern.MatchString(block[1]) && !isExcerpt {
				files = append(files, block[1])
			}
		}
	}
	if len(files) < 7 {
		t.Errorf("only %d files were found", len(files))
	}
	for _, text := range files {
		if _, err := accessfile.Parse(strings.NewReader(text)); err != nil {
			t.Errorf("%v\n%s", err, text)
		}
		if err := validateBySchema(t, text); err != nil {
			t.Errorf("the schema: %v\n%s", err, text)
		}
	}
}

func TestSchemaFindsMistakes(t *testing.T) {
	for _, text := range []string{
		"users: {ann: {default_account: SHOP}}", "user: {}", "version: 4", "users: {ann: {role: owner}}", "users: {ann: {expires: }}", "rooms: {ops: {durable: maybe}}",
		"rooms: {ops: {members: {ann: admin}}}", "rooms: {ops: {members: {ann: {rol: reader}}}}", "rooms: {ops: {queues: {a: {topics: a}}}}",
		"invites: [{handles: web-*}]", "accounts: {shop: {users: {ann: readonly}}}", "tests: {ann: may publish ops}",
		"tests: {ann: can publish orders.new on shop}",
	} {
		if validateBySchema(t, text) == nil {
			t.Errorf("the schema accepts %s", text)
		}
	}
}
