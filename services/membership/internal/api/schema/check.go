package schema

import (
	"encoding/json/jsontext"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"
)

// The checks in this file return why a value is invalid, or "" if it is valid. The text never contains the value,
// because a secret key pasted into the wrong field must not appear in a response or a log.

// checkToken checks a token of a JSON body where s allows no object or array to begin.
func (s *Schema) checkToken(token jsontext.Token) (why string) {
	switch kind := token.Kind(); {
	case kind == 'n' && s.nullable:
		return ""
	case kind == 'n':
		return "must not be null"
	case kind == '"' && s.kind() == "string":
		return s.checkString(token.String())
	case kind == '0' && s.kind() == "integer":
		return s.checkInteger(token.String()) // the number as it was written
	case (kind == 't' || kind == 'f') && s.kind() == "boolean":
		return ""
	}
	return "must be " + withArticle(s.kind())
}

// checkText checks the text of a parameter.
func (s *Schema) checkText(text string) (why string) {
	switch s.kind() {
	case "string":
		return s.checkString(text)
	case "integer":
		return s.checkInteger(text)
	case "boolean":
		if text != "true" && text != "false" {
			return "must be true or false"
		}
		return ""
	}
	return "must be " + withArticle(s.kind())
}

func (s *Schema) checkString(text string) (why string) {
	switch {
	case s.pattern != nil && !s.pattern.MatchString(text):
		return "must match " + s.Pattern
	case len(s.Enum) > 0 && !slices.Contains(s.Enum, any(text)):
		return "must be one of " + strings.Trim(fmt.Sprint(s.Enum), "[]")
	case s.MaxLength != nil && int64(utf8.RuneCountInString(text)) > *s.MaxLength:
		return fmt.Sprintf("must not be longer than %d characters", *s.MaxLength)
	case s.Format == "date-time" && !isStorableTime(text):
		return "must be a time such as 2026-01-31T12:00:00Z"
	}
	return ""
}

func (s *Schema) checkInteger(text string) (why string) {
	n, err := strconv.ParseInt(text, 10, 64)
	switch {
	case err != nil:
		return "must be a whole number"
	case s.Minimum != nil && n < *s.Minimum:
		return fmt.Sprintf("must be at least %d", *s.Minimum)
	case s.Maximum != nil && n > *s.Maximum:
		return fmt.Sprintf("must be at most %d", *s.Maximum)
	}
	return ""
}

// rfc3339Pattern checks rules of RFC 3339 (section 5.6) that package time does not: an offset has at most 23 hours, and
// the fraction follows a period.
var rfc3339Pattern = regexp.MustCompile(`^[0-9]{4}-[0-9]{2}-[0-9]{2}T([01][0-9]|2[0-3]):[0-5][0-9]:[0-5][0-9](\.[0-9]+)?(Z|[+-]([01][0-9]|2[0-3]):[0-5][0-9])$`)

// isStorableTime reports whether text is a time of RFC 3339 in the years 1970 to 9999.
func isStorableTime(text string) bool {
	t, err := time.Parse(time.RFC3339, text)
	if err != nil || !rfc3339Pattern.MatchString(text) {
		return false
	}
	// Times are stored in UTC, where the year 9999 with an offset can become 10000, which can't be encoded.
	year := t.UTC().Year()
	return year >= 1970 && year <= 9999
}

func withArticle(kind string) string {
	switch kind {
	case "array", "integer", "object":
		return "an " + kind
	}
	return "a " + kind
}
