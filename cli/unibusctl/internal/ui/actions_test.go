package ui

import (
	"encoding/json"
	"errors"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// decodeFields returns the error of decoding a request with these fields for the named action, which doesn't run.
func decodeFields(t *testing.T, name string, fields ...string) error {
	t.Helper()
	run, known := actions[name]
	if !known {
		return errors.New("unknown action")
	}

	request := map[string]any{}
	for _, field := range fields {
		request[field] = nil
	}
	body, err := json.Marshal(request)
	if err != nil {
		t.Fatal(err)
	}

	errDecoded := errors.New("decoded")
	_, err = run(t.Context(), nil, func(into any) error {
		if err := readJSON(httptest.NewRequest("POST", "/do/"+name, strings.NewReader(string(body))), maxBodyBytes, into); err != nil {
			return err
		}
		return errDecoded
	})
	if errors.Is(err, errDecoded) {
		return nil
	}
	return err
}

func TestActionsRejectTheFieldsOfOthers(t *testing.T) {
	for name, field := range map[string]string{"say": "user", "revoke": "account", "verify": "room", "grant": "shown", "skip": "filter"} {
		if err := decodeFields(t, name, field); err == nil {
			t.Errorf("%s accepts the field %s", name, field)
		}
	}
}

var (
	// callPattern matches a call of an action by its name, and the brace that opens a literal request.
	callPattern = regexp.MustCompile(`\b(?:act\(|change\(out, )"([\w-]+)"(,\s*\{)?`)
	// fieldPattern matches the name of a property, but not a spread.
	fieldPattern = regexp.MustCompile(`^\s*(\w+)`)
)

// literalFields returns the property names of a JavaScript object literal. text begins after the opening brace.
func literalFields(text string) (fields []string) {
	depth, start := 0, 0
	for i, r := range text {
		switch r {
		case '{', '[', '(':
			depth++
		case '}', ']', ')':
			depth--
		}
		if depth < 0 || (depth == 0 && r == ',') {
			if m := fieldPattern.FindStringSubmatch(text[start:i]); m != nil {
				fields = append(fields, m[1])
			}
			start = i + 1
		}
		if depth < 0 {
			break
		}
	}
	return fields
}

// A call that builds its request elsewhere is checked only for the action's name. The browser tests cover its fields.
func TestActionsAcceptWhatThePagesSend(t *testing.T) {
	scripts, err := filepath.Glob("web/*.js")
	if err != nil {
		t.Fatal(err)
	}

	fieldCount := 0
	for _, path := range scripts {
		data, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		script := string(data)
		for _, m := range callPattern.FindAllStringSubmatchIndex(script, -1) {
			name := script[m[2]:m[3]]
			var fields []string
			if isLiteral := m[4] >= 0; isLiteral {
				fields = literalFields(script[m[1]:])
			}
			fieldCount += len(fields)
			if err := decodeFields(t, name, fields...); err != nil {
				t.Errorf("%s calls %s with %v: %v", path, name, fields, err)
			}
		}
	}
	if fieldCount < 50 {
		t.Errorf("found only %d fields in the scripts' calls", fieldCount)
	}
}
