package lint

// Effects describes how a configuration change affects a running server and its clients.
type Effects struct {
	RenamesCluster   bool
	ClosesAllClients bool // even if the server only reloads
	LowerPayload     int  // the new max_payload if it was lowered, or else 0
	LowerConnections int  // the new max_connections if it was lowered, or else 0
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
		LowerConnections: newLimitIfLowered("max_connections|max_conn", defaultMaxConnections), // "a|b" lists alternative names of a setting
	}
}
