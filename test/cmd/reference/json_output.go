package main

import (
	_ "embed"
	"encoding/json"
	"fmt"
	"go/ast"
	"io/fs"
	"reflect"
	"regexp"
	"strings"
)

// jsonOutline says which objects each command prints. It is Markdown, in which "@package.Type" at the end of a line
// stands for the fields of that struct.
//
//go:embed json_output.txt
var jsonOutline string

var structReferencePattern = regexp.MustCompile(`(?:^| )@([\w/]+)\.(\w+)$`)

// A jsonWriter lists the JSON fields of structs, with the descriptions in their doc tags.
type jsonWriter struct {
	page    strings.Builder
	source  *sourceTree
	schemas map[string]json.RawMessage // the schemas in openapi.json, which are named instead of listed
	listed  map[*ast.StructType]string // the field under which each struct was listed in the current section
}

// renderJSONOutput returns outline with each reference to a struct replaced by a list of its fields.
func renderJSONOutput(tree fs.FS, outline string) (string, error) {
	var openAPI struct {
		Components struct{ Schemas map[string]json.RawMessage }
	}
	document, err := fs.ReadFile(tree, "docs/reference/openapi.json")
	if err != nil {
		return "", err
	}
	if err := json.Unmarshal(document, &openAPI); err != nil {
		return "", err
	}

	w := &jsonWriter{source: newSourceTree(tree), schemas: openAPI.Components.Schemas, listed: map[*ast.StructType]string{}}
	w.page.WriteString("\n")
	for line := range strings.SplitSeq(strings.TrimSpace(outline), "\n") {
		if strings.HasPrefix(line, "## ") {
			clear(w.listed)
		}
		reference := structReferencePattern.FindStringSubmatch(line)
		if reference == nil {
			w.page.WriteString(line + "\n")
			continue
		}

		// A reference that ends a list item becomes a nested list.
		indent := ""
		if label := strings.TrimSuffix(line, reference[0]); label != "" {
			w.page.WriteString(label + "\n")
			indent = "  "
		}
		t := w.source.find(reference[1], reference[2])
		if _, isStruct := t.expr.(*ast.StructType); !isStruct {
			w.source.failf("%s is not a struct", reference[0])
			continue
		}
		w.writeFields(t, indent)
	}
	return w.page.String(), w.source.err
}

// writeFields writes a list item for each JSON field of struct t, followed by the fields of any object that it contains.
func (w *jsonWriter) writeFields(t sourceType, indent string) {
	for _, field := range t.expr.(*ast.StructType).Fields.List {
		var tag reflect.StructTag
		if field.Tag != nil {
			tag = reflect.StructTag(strings.Trim(field.Tag.Value, "`"))
		}
		name, options, _ := strings.Cut(tag.Get("json"), ",")
		isEmbedded := len(field.Names) == 0 && name == ""
		if name == "-" || (name == "" && !isEmbedded) {
			continue
		}

		kind, object := w.describe(t.within(field.Type))
		if isEmbedded {
			if object.expr != nil {
				w.writeFields(object, indent)
			} else {
				fmt.Fprintf(&w.page, "%s- The fields of %s.\n", indent, kind)
			}
			continue
		}

		// List each struct only once in a section. This also stops the recursion if a struct contains itself.
		fields, hasFields := object.expr.(*ast.StructType)
		if earlier, isListed := w.listed[fields]; isListed {
			kind += ", as in `" + earlier + "`"
			hasFields = false
		}
		if strings.Contains(options, "omit") {
			kind += ", optional"
		}
		fmt.Fprintf(&w.page, "%s- `%s` (%s)", indent, name, kind)
		if description := tag.Get("doc"); description != "" {
			w.page.WriteString(": " + escape(description))
		}
		w.page.WriteString("\n")

		if hasFields {
			w.listed[fields] = name
			w.writeFields(object, indent+"  ")
		}
	}
}

// wellKnownTypes describes the types that aren't defined by their source in this repository.
var wellKnownTypes = map[string]string{
	"string": "string", "bool": "boolean", "any": "any", "float64": "number",
	"int": "number", "int64": "number", "uint32": "number", "uint64": "number", "byte": "number",
	"time.Time": "time", "json.RawMessage": "any", "nats.Header": "map of list of string",
}

// describe returns the JSON type of t in words, such as "list of string". If t is or contains a struct whose fields
// should be listed, it also returns that struct.
func (w *jsonWriter) describe(t sourceType) (kind string, object sourceType) {
	switch expr := t.expr.(type) {
	case *ast.StarExpr:
		return w.describe(t.within(expr.X))
	case *ast.IndexExpr: // a generic wrapper that is encoded like its argument
		return w.describe(t.within(expr.Index))
	case *ast.ArrayType:
		if element, ok := expr.Elt.(*ast.Ident); ok && element.Name == "byte" {
			return "base64 string", sourceType{}
		}
		kind, object = w.describe(t.within(expr.Elt))
		return "list of " + kind, object
	case *ast.MapType:
		kind, object = w.describe(t.within(expr.Value))
		return "map of " + kind, object
	case *ast.StructType:
		return "object", t
	}

	if known, ok := wellKnownTypes[t.String()]; ok {
		return known, sourceType{}
	}
	named := w.source.resolve(t)
	switch {
	case named.expr == nil: // resolve has recorded the error
		return "", sourceType{}
	case named.isText:
		return "string", sourceType{}
	case named.dir == "bus" && w.schemas[named.name] != nil:
		return "`" + named.name + "`", sourceType{}
	}
	return w.describe(named)
}
