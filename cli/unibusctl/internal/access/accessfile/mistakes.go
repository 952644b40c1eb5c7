package accessfile

import (
	"errors"
	"fmt"
	"maps"
	"reflect"
	"regexp"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"unibus.internal/internal/wording"
)

// This file names the mistakes in an access file that the YAML library accepts, or describes in the terms of Go.

var (
	unknownFieldPattern = regexp.MustCompile(`^(line \d+: field (.*) not found) in type (\S+)$`)
	wrongTypePattern    = regexp.MustCompile("(?s)^(line \\d+): cannot unmarshal (!!\\w+)(?: `(.*)`)? into (.+)$")
	wholeNumberPattern  = regexp.MustCompile(`^[-+]?(0|[1-9][0-9_]*)$`)
)

// MaxReportedMistakes limits an error, because one wrong indentation can repeat a mistake in every entry.
const MaxReportedMistakes = 5

// explainTypeError rewrites the YAML library's list of unknown fields and wrong types in terms of the access file,
// instead of Go types. It returns any other error unchanged.
func explainTypeError(err error) error {
	list, ok := errors.AsType[*yaml.TypeError](err)
	if !ok {
		return err
	}

	var mistakes []string
	for _, text := range list.Errors[:min(len(list.Errors), MaxReportedMistakes)] {
		if m := unknownFieldPattern.FindStringSubmatch(text); m != nil {
			// The groups are the start of the message, the field and the Go type.
			text = m[1] + suggestField(m[2], m[3])
		} else if m := wrongTypePattern.FindStringSubmatch(text); m != nil {
			// The groups are the line, the YAML tag, the value and the Go type.
			text = fmt.Sprintf("%s: expected %s, found %s", m[1], describeType(m[4]), describeValue(m[2], m[3]))
		}
		mistakes = append(mistakes, text)
	}

	return errors.New(joinFirstMistakes(mistakes, len(list.Errors)))
}

// JoinMistakes returns the first MaxReportedMistakes of mistakes as one text, which also counts the others.
func JoinMistakes(mistakes []string) string {
	return joinFirstMistakes(mistakes[:min(len(mistakes), MaxReportedMistakes)], len(mistakes))
}

// joinFirstMistakes returns the first of total mistakes as one text, which also counts the others.
func joinFirstMistakes(first []string, total int) string {
	text := strings.Join(first, "; ")
	if more := total - len(first); more > 0 {
		text += fmt.Sprintf("; and %d more", more)
	}
	return text
}

// suggestField returns the end of the error message about an unknown field in the named Go type. It suggests a similar
// field, or else lists the valid ones. It returns "" for a type that it doesn't know.
func suggestField(field, goType string) string {
	// The types of the file's entries, by what the message calls them, as in ": a room has FIELD, FIELD, ...".
	entries := map[string]any{
		"a file": File{}, "a user": User{}, "a room": Room{}, "a hook": Hook{}, "retention": Retention{},
		"sso": SSO{}, "a previous provider": PreviousProvider{}, "an account": Account{}, "a grant": grantFields{}, "a direction": Patterns{},
		"a member": memberFields{}, "a later grant": LaterGrant{}, "a queue": Queue{}, "an invite": Invite{},
		"an issuer": Issuer{}, "a workload login": WorkloadLogin{}, "an installation": Installation{},
	}

	for noun, entry := range entries {
		t := reflect.TypeOf(entry)
		if t.String() != goType {
			continue
		}

		var names []string
		for f := range t.Fields() {
			if name, _, _ := strings.Cut(f.Tag.Get("yaml"), ","); name != "" {
				names = append(names, name)
			}
		}

		if suggestion := wording.DidYouMean(strings.ToLower(field), names); suggestion != "" {
			return suggestion
		}
		return fmt.Sprintf(": %s has %s", noun, strings.Join(names, ", "))
	}
	return ""
}

// SuggestName returns ", did you mean ...?" if name is not in known, but is close to one of its keys.
func SuggestName[K ~string, V any](name K, known map[K]V) string {
	if _, isKnown := known[name]; isKnown {
		return ""
	}
	var names []string
	for _, k := range slices.Sorted(maps.Keys(known)) {
		names = append(names, string(k))
	}
	return wording.DidYouMean(string(name), names)
}

// describeValue describes a YAML value with the given tag, for an error message.
func describeValue(tag, value string) string {
	switch tag {
	case "!!map":
		return "a mapping"
	case "!!seq":
		return "a list"
	case "!!str":
		return fmt.Sprintf("the text %q", value)
	}
	return "the value " + value
}

// describeType says what an access file must contain for a field of the given Go type, for an error message.
func describeType(goType string) string {
	switch {
	case goType == "int":
		return "a number without quotes"
	case goType == "bool":
		return "true or false"
	case strings.HasPrefix(goType, "[]"):
		return "a list"
	case goType == "string", goType == "access.Text", strings.HasPrefix(goType, "bus."):
		return "a single value"
	}
	return "a mapping of NAME: VALUE"
}

// strayCommaHint returns the end of the error about a name without a value, if it is probably the rest of another value.
func strayCommaHint(mapping, name *yaml.Node) string {
	if mapping.Style&yaml.FlowStyle == 0 || !strings.Contains(name.Value, " ") {
		return ""
	}
	return "; between { and } a comma ends the entry, so put the whole value into quotes"
}

// checkWholeNumber validates value if path, a list of keys in the access file, leads to one of the integer settings
// below. It rejects a number that the YAML library would change: the library drops a fraction, and reads 010 as 8.
func checkWholeNumber(path []string, value *yaml.Node) error {
	// The paths are version, users.NAME.budget, invites.uses (list indexes aren't part of a path) and
	// rooms.NAME.queues.NAME.max_pending.
	isVersion := len(path) == 1 && path[0] == "version"
	isBudget := len(path) == 3 && path[0] == "users" && path[2] == "budget"
	isUses := slices.Equal(path, []string{"invites", "uses"})
	isMaxPending := len(path) == 5 && path[2] == "queues" && path[4] == "max_pending"
	if !isVersion && !isBudget && !isUses && !isMaxPending {
		return nil
	}

	if digits := strings.TrimSuffix(value.Value, ".0"); !wholeNumberPattern.MatchString(digits) {
		return fmt.Errorf("line %d: %s must be a whole number without leading zeros, not %.40s", value.Line, path[len(path)-1], value.Value)
	}
	return nil
}
