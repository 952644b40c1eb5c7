package promises

import (
	"encoding/json"
	"iter"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// What the reference pages list stays, and under the same names. Other tests compare these
// pages with what the programs print.
func TestPages(t *testing.T) {
	t.Parallel()
	metrics := func(r release) facts { return metricFacts(r.readPage(t, metricsPage)) }
	wantPromisesKept(t, "metrics.md", metrics(baseline), metrics(today))

	fields := func(r release) facts { return r.schemas(t).fields(r.readPage(t, jsonOutputPage)) }
	wantPromisesKept(t, "json-output.md", fields(baseline), fields(today))
}

var (
	metricPattern = regexp.MustCompile("`(unibus_[a-z_]+){(.*?)}`|`(unibus_[a-z_]+)`")
	// A field is "name": in an example, "name" in a list of fields, or `name`: in an
	// explanation.
	fieldPattern = regexp.MustCompile("(?m)\"([a-z_0-9]+)\" *:|[{,]\"([a-z_]+)\"|^- .*?`([a-z_0-9]+)`.*?:")
	// An outline names fields and types of the API: `{user: UserInfo, rooms: [{room}]}`.
	outlinePattern = regexp.MustCompile("`({[a-z][^`]*}|[A-Z][a-z]\\w+)`")
	// The generated page lists the fields of a struct as "- `name` (type)", with nested lists for nested objects.
	listedFieldPattern = regexp.MustCompile("(?m)^ *- `([a-z][\\w-]*)` \\(")
	wordPattern        = regexp.MustCompile(`[\w-]+`)
)

// sections yields the headings of a page, each with its text.
func sections(page string) iter.Seq2[string, string] {
	return func(yield func(string, string) bool) {
		for _, section := range strings.Split("\n"+page, "\n## ")[1:] {
			if heading, text, _ := strings.Cut(section, "\n"); !yield(heading, text) {
				return
			}
		}
	}
}

// metricFacts reads metrics.md: `name{label, label}`, or as the first commit has it, tables of
// name, labels and meaning.
func metricFacts(page string) facts {
	f := newFacts()
	for service, text := range sections(page) {
		for line := range strings.Lines(text) {
			labels := ""
			if cells := strings.Split(line, "|"); len(cells) > 3 {
				line, labels = cells[1], cells[2]
			}
			for _, m := range metricPattern.FindAllStringSubmatch(line, -1) {
				name := f.promise("%s: %s", service, m[1]+m[3])
				for _, label := range wordPattern.FindAllString(labels+m[2], -1) {
					f.promise("%s has label %s", name, label)
				}
			}
		}
	}
	return f
}

// schemas has the JSON of each type in openapi.json.
type schemas map[string]json.RawMessage

func (r release) schemas(t *testing.T) schemas {
	t.Helper()
	var doc struct{ Components struct{ Schemas schemas } }
	if err := json.Unmarshal([]byte(r.readPage(t, openAPIPage)), &doc); err != nil {
		t.Fatal(err)
	}
	return doc.Components.Schemas
}

// fieldNames returns the fields of a type, and of all types within it. Any other word is a
// field itself. outer are the types around it, because a type may contain itself.
func (s schemas) fieldNames(word string, outer ...string) (names []string) {
	if slices.Contains(outer, word) {
		return nil
	}
	var schema struct{ Properties map[string]json.RawMessage }
	if json.Unmarshal(s[word], &schema) != nil {
		return []string{word}
	}
	for name, property := range schema.Properties {
		names = append(names, name)
		for _, within := range regexp.MustCompile(`schemas/(\w+)`).FindAllSubmatch(property, -1) {
			names = append(names, s.fieldNames(string(within[1]), append(outer, word)...)...)
		}
	}
	return names
}

// outlineFields returns the fields in the outlines and generated lists of a text.
func (s schemas) outlineFields(text string) (names []string) {
	for _, m := range listedFieldPattern.FindAllStringSubmatch(text, -1) {
		names = append(names, m[1])
	}
	for _, word := range wordPattern.FindAllString(strings.Join(outlinePattern.FindAllString(text, -1), " "), -1) {
		names = append(names, s.fieldNames(word)...)
	}
	return names
}

// fields reads the JSON fields in json-output.md, for each command in the heading of their section.
func (s schemas) fields(page string) facts {
	f := newFacts()
	for heading, text := range sections(page) {
		names := s.outlineFields(text)
		for _, m := range fieldPattern.FindAllStringSubmatch(text, -1) {
			names = append(names, m[1]+m[2]+m[3])
		}

		for command := range strings.SplitSeq(heading, ", ") {
			command, _, _ = strings.Cut(command, " | ")
			f.promise("%s", command)
			for _, name := range names {
				f.promise("%s prints %s", command, name)
			}
		}
	}
	return f
}

func TestPagesAreRead(t *testing.T) {
	const table = "## service\n| metric | labels | |\n|---|---|---|\n| `unibus_a`, `unibus_b` | `result` | what `c` is |\n"
	const text = "## key show FILE | rm, keys\n```json\n{\"key\": 1, \"file\":\"x\"}\n```\n`{\"room\",\"seq\"}`\n- `waiting`: who waits\n"
	const list, short = "## service\n- `unibus_a{result, why}`, `unibus_b`\n", "## keys\n`{at, keys: [Key]}`\n"
	fields := schemas{
		"Key":   []byte(`{"properties": {"owner": {"$ref": "#/components/schemas/User"}}}`),
		"Other": []byte(`{"properties": {"owner": {}}}`),
		"User":  []byte(`{"properties": {"handle": {}}}`),
	}.fields
	for what, c := range map[string]struct {
		read             func(string) facts
		page, change, to string
		want             string
	}{
		"a new metric":      {metricFacts, table, "`unibus_a`", "`unibus_a`, `unibus_new`", ""},
		"a removed metric":  {metricFacts, table, "`unibus_b`", "", "gone: service: unibus_b"},
		"a removed label":   {metricFacts, table, "`result`", "", "gone: service: unibus_a has label result"},
		"a label in a list": {metricFacts, list, ", why", "", "gone: service: unibus_a has label why"},
		"in an outline":     {fields, short, "at,", "", "gone: keys prints at"},
		"within a type":     {fields, short, "Key", "Other", "gone: keys prints handle"},
		"one more command":  {fields, text, "keys", "keys, key list", ""},
		"a renamed field":   {fields, text, `"file"`, `"path"`, "gone: key show FILE prints file"},
		"in a list":         {fields, text, `"seq"`, `"n"`, "gone: key show FILE prints seq"},
		"in a nested list":  {fields, "## keys\n- `a` (object)\n  - `b` (string)\n", "`b`", "`c`", "gone: keys prints b"},
		"in a sentence":     {fields, text, "`waiting`", "`left`", "gone: key show FILE prints waiting"},
	} {
		got := brokenPromises(c.read(c.page), c.read(strings.Replace(c.page, c.change, c.to, 1)))
		if first := strings.Join(got[:min(1, len(got))], ""); first != c.want {
			t.Errorf("%s: %q", what, got)
		}
	}
}
