package lint

// Effects are what a change of its configuration does to a running server and its clients.
type Effects struct {
	RenamesCluster   bool
	ClosesAllClients bool // even if it only reloads
	LowerPayload     int  // the new max_payload, if it falls
	LowerConnections int  // the new max_connections, if it falls
}

// EffectsOf compares the configurations in two directories of a node. It finds nothing if it cannot read one of them.
func EffectsOf(before, after string) (e Effects) {
	running := &linter{dir: before}
	next := &linter{dir: after}
	if !running.loadConfig() || !next.loadConfig() {
		return e
	}
	ifLower := func(name string, fallback float64) int {
		if limit := next.numberOrDefault(name, fallback); limit < running.numberOrDefault(name, fallback) {
			return int(limit)
		}
		return 0
	}
	return Effects{
		RenamesCluster:   next.setting("cluster.name").string() != running.setting("cluster.name").string(),
		ClosesAllClients: len(next.changedAuthSettings(running)) > 0,
		LowerPayload:     ifLower("max_payload", defaultMaxPayload),
		LowerConnections: ifLower("max_connections|max_conn", defaultMaxConnections),
	}
}
