package grantcheck

import (
	"fmt"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/internal/control/natsperm"
)

// Warnings returns a warning for each part of the permissions that may not do what its author expects. That includes
// patterns that are valid, but look like typing mistakes.
func Warnings(permissions bus.AccountRights) (warnings []string) {
	add := func(warning string) {
		if warning != "" && !slices.Contains(warnings, warning) {
			warnings = append(warnings, warning)
		}
	}

	for _, pattern := range slices.Concat(permissions.Publish.Allow, permissions.Publish.Deny, permissions.Subscribe.Allow, permissions.Subscribe.Deny) {
		subject, _, _ := strings.Cut(pattern, " ")
		add(ForeignWildcardWarning(subject))
	}
	for _, preset := range permissions.Presets {
		_, target, _ := strings.Cut(string(preset), ":")
		add(ForeignWildcardWarning(target))
	}

	for _, pattern := range permissions.Subscribe.Allow {
		add(joinedSubjectsWarning(pattern, "allows"))
	}
	for _, pattern := range permissions.Subscribe.Deny {
		add(joinedSubjectsWarning(pattern, "denies"))
	}
	return append(warnings, natsperm.Warnings(permissions)...)
}

// ForeignWildcardWarning returns a warning if subject contains a wildcard of MQTT or AMQP, and otherwise "".
func ForeignWildcardWarning(subject string) string {
	tokens := strings.FieldsFunc(subject, func(r rune) bool { return r == '.' || r == '/' })
	switch {
	case slices.Contains(tokens, "#"):
		return fmt.Sprintf("%q matches only a literal #, which isn't a wildcard in NATS. To match the rest of a subject, end it with .>", subject)
	case slices.Contains(tokens, "+"):
		return fmt.Sprintf("%q matches only a literal +, which isn't a wildcard in NATS. To match any one token, use * between dots", subject)
	}
	return ""
}

// joinedSubjectsWarning returns a warning if the queue group of a subscribe pattern looks like a second subject, and
// otherwise "". verb says what the rule does.
func joinedSubjectsWarning(pattern, verb string) string {
	// Most queue groups are one word, such as "workers", and most subjects have dots.
	subject, queue, _ := strings.Cut(pattern, " ")
	if !strings.Contains(queue, ".") {
		return ""
	}
	return fmt.Sprintf("%q %s %s only in the queue group %s. If you meant two subjects, give each its own flag or list item",
		pattern, verb, subject, queue)
}
