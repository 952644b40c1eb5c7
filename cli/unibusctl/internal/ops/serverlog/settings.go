package serverlog

import (
	"context"
	"maps"
	"path"
	"regexp"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/ops/nodeconf"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/internal/wording"
)

// maxIncludeDepth guards against a cycle of includes.
const maxIncludeDepth = 5

var (
	commentPattern = regexp.MustCompile(`(?m)(^|\s)(#|//).*`)
	// settingPattern approximates the server's parser, which would need the node's other files and its environment.
	settingPattern = regexp.MustCompile(`(?im)(?:^|[;,{])\s*["']?(\w+)["']?[ \t:=]+("[^"]*"|'[^']*'|[^\s;,{}]+)`)
)

// checkLogSettings returns an error if the operator's nats-server settings on h, or the files they include, send log
// lines somewhere that Read doesn't look. Otherwise an empty log would be mistaken for one without problems.
func checkLogSettings(ctx context.Context, h *remote.Host) error {
	names := []string{nodeconf.CommonConf, nodeconf.LocalConf}

	// Each round reads one level of includes.
	for range maxIncludeDepth {
		files, err := h.Read(ctx, names...)
		if err != nil {
			return err
		}

		// Collect the included files for the next round.
		names = nil
		for _, name := range slices.Sorted(maps.Keys(files)) {
			// Strip the comments, and find each "key value" pair.
			for _, match := range settingPattern.FindAllStringSubmatch(commentPattern.ReplaceAllString(string(files[name]), ""), -1) {
				key, value := strings.ToLower(match[1]), strings.Trim(match[2], `"'`)
				if key == "include" {
					names = append(names, path.Join(path.Dir(name), value))
				}
				if hidesLines(key, value, h.IsLocal()) {
					return bus.E(bus.Unavailable, "cannot read the log of node %s, because its nats-server is configured with %s: %s",
						h.Name, key, wording.OneLine(value)).
						WithHint("search that log for Violation, or remove the setting from nats.conf or local.conf")
				}
			}
		}
	}
	return nil
}

// hidesLines reports whether a nats-server setting makes the log unusable for Read, by redirecting it or by removing
// timestamps. isLocal says whether the server belongs to a local cluster, which logs to a file.
func hidesLines(key, value string, isLocal bool) bool {
	isOff := slices.Contains([]string{"", "false", "off", "no"}, strings.ToLower(value))
	switch key {
	case "log_file", "logfile", "syslog", "remote_syslog":
		return !isOff
	case "logtime": // the journal adds its own timestamps
		return isOff && isLocal
	}
	return false
}
