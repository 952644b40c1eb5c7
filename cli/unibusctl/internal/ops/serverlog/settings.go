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
	"unibus.internal/cli/unibusctl/internal/term"
)

// maxIncludeDepth ends a cycle of includes.
const maxIncludeDepth = 5

var (
	commentPattern = regexp.MustCompile(`(?m)(^|\s)(#|//).*`)
	// settingPattern stands in for the server's parser, which needs the node's other files and its environment.
	settingPattern = regexp.MustCompile(`(?im)(?:^|[;,{])\s*["']?(\w+)["']?[ \t:=]+("[^"]*"|'[^']*'|[^\s;,{}]+)`)
)

// checkLogSettings returns an error if a setting of the operator keeps lines from the log that was read. An empty log would
// otherwise pass for one without faults.
func checkLogSettings(ctx context.Context, h *remote.Host) error {
	names := []string{nodeconf.CommonConf, nodeconf.LocalConf}
	for range maxIncludeDepth {
		files, err := h.Read(ctx, names...)
		if err != nil {
			return err
		}
		names = nil
		for _, name := range slices.Sorted(maps.Keys(files)) {
			for _, match := range settingPattern.FindAllStringSubmatch(commentPattern.ReplaceAllString(string(files[name]), ""), -1) {
				key, value := strings.ToLower(match[1]), strings.Trim(match[2], `"'`)
				if key == "include" {
					names = append(names, path.Join(path.Dir(name), value))
				}
				if hidesLines(key, value, h.IsLocal()) {
					return bus.E(bus.Unavailable, "cannot read the log of node %s, because its nats-server is configured with %s: %s",
						h.Name, key, term.OneLine(value)).
						WithHint("search that log for Violation, or remove the setting from nats.conf or local.conf")
				}
			}
		}
	}
	return nil
}

func hidesLines(key, value string, isLocal bool) bool {
	isOff := slices.Contains([]string{"", "false", "off", "no"}, strings.ToLower(value))
	switch key {
	case "log_file", "logfile", "syslog", "remote_syslog":
		return !isOff
	case "logtime": // the journal has its own times
		return isOff && isLocal
	}
	return false
}
