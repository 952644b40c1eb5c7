package bus

import "regexp"

// HookName is the name of a hook in its room. It can be used again after the hook is
// revoked.
type HookName string

var hookNamePattern = regexp.MustCompile(`^[a-z0-9][a-z0-9_-]{0,31}$`)

// ParseHookName accepts only names without a special meaning in a path, a log line or
// a shell.
func ParseHookName(s string) (HookName, error) {
	if !hookNamePattern.MatchString(s) {
		return "", E(Invalid, "invalid hook name %s: use 1 to 32 characters from a-z 0-9 _ - and start with a letter or digit%s",
			QuoteInput(s), suggestionSuffix(suggestName(s, maxNameLength, hookNamePattern.MatchString)))
	}
	return HookName(s), nil
}

// The limits of hooks.
const (
	// MaxHookTemplate is the largest size of a hook's template, in bytes.
	MaxHookTemplate = 8 << 10
)
