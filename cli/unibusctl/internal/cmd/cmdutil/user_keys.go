package cmdutil

import (
	"slices"

	"unibus.internal/bus"
)

// UserKeysAmong returns the distinct users' keys among texts. It skips anything else, such as the actor "direct".
func UserKeysAmong(texts []string) (keys []bus.UserKey) {
	for _, text := range slices.Compact(slices.Sorted(slices.Values(texts))) {
		if k, err := bus.ParseUserKey(text); err == nil {
			keys = append(keys, k)
		}
	}
	return keys
}
