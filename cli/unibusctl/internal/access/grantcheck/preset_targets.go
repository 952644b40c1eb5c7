package grantcheck

import (
	"fmt"
	"slices"
	"strings"

	"unibus.internal/bus"
)

// TargetWarnings returns a warning for each preset that doesn't fit the account's streams: it names a stream that
// doesn't exist, or has a stream's name where a subject belongs. hasAllStreams says that account.Streams is complete.
func TargetWarnings(permissions bus.AccountRights, account bus.AppAccountInfo, hasAllStreams bool) (warnings []string) {
	exists := func(name string) bool {
		return slices.ContainsFunc(account.Streams, func(s bus.AppStream) bool { return s.Name == name })
	}

	for _, preset := range permissions.Presets {
		kind, target, _ := strings.Cut(string(preset), ":")
		if kind == "publish" && exists(target) {
			warnings = append(warnings, fmt.Sprintf("%s allows only the subject %s, which isn't the same as the stream %s. "+
				"Use the subjects that the stream stores", preset, target, target))
		}

		stream := streamOfPreset(kind, target)
		isOneStream := stream != "" && stream != "*" && !strings.Contains(stream, bus.HandlePlaceholder)
		if isOneStream && hasAllStreams && !exists(stream) {
			warnings = append(warnings, fmt.Sprintf("%s needs the stream %s, which doesn't exist in account %s", preset, stream, account.Name))
		}
	}
	return warnings
}

// streamOfPreset returns the name of the account's stream that a preset is for, or "" if it isn't for one.
func streamOfPreset(kind, target string) string {
	switch kind {
	case "consume", "read-stream":
		stream, _, _ := strings.Cut(target, "/")
		return stream
	case "read-bucket", "write-bucket":
		return "KV_" + target
	case "read-objects", "write-objects":
		return "OBJ_" + target
	}
	return ""
}
