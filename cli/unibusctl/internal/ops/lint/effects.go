package lint

// Effects describes how a configuration change affects a running server and its clients.
type Effects struct {
	RenamesCluster   bool
	ClosesAllClients bool // even if the server only reloads
	LowerPayload     int  // the new max_payload if it was lowered, or else 0
	LowerConnections int  // the new max_connections if it was lowered, or else 0
	MaxPayload       int  // the new max_payload

	// ReloadRisk says why the server must restart even if nats-server's own test has no objection to a reload, or is "".
	ReloadRisk string
}

// EffectsOf compares a node's configurations in the directories before and after, and returns the disruptive effects of
// the change. It returns the zero value if it can't read either of them.
func EffectsOf(before, after string) (e Effects) {
	running := &linter{dir: before}
	next := &linter{dir: after}
	if !running.loadConfig() || !next.loadConfig() {
		return e
	}

	newLimitIfLowered := func(name string, fallback float64) int {
		if limit := next.numberOrDefault(name, fallback); limit < running.numberOrDefault(name, fallback) {
			return int(limit)
		}
		return 0
	}

	return Effects{
		RenamesCluster:   next.setting("cluster.name").string() != running.setting("cluster.name").string(),
		ClosesAllClients: len(next.changedAuthSettings(running)) > 0,
		LowerPayload:     newLimitIfLowered("max_payload", defaultMaxPayload),
		LowerConnections: newLimitIfLowered("max_connections", defaultMaxConnections),
		MaxPayload:       next.maxPayload(),
		ReloadRisk:       next.reloadRisk(running),
	}
}

// reloadRisk returns the reason why a server with the running configuration can't be trusted to reload this one, or "".
// Both cases arise when an operator corrects a configuration that an earlier release accepted.
func (l *linter) reloadRisk(running *linter) string {
	if name := l.settledSetting(running); name != "" {
		return "its server may be running with either of two values for " + name
	}
	if running.setting("proxies") != nil && l.setting("proxies") == nil {
		return "a reload that removes proxies would crash its server"
	}
	return ""
}
