package applimit

// connectionBackstop returns the max_connections that nats-server gets for an account with this declared limit. The auth service
// enforces the declared limit, and max_connections is only a higher safety net.
//
// nats-server counts the connections of a crashed node for up to four minutes, in addition to the connections that replace them.
// Above its own limit it refuses logins and evicts clients, and some libraries then stop for good.
func connectionBackstop(declared int64) int64 {
	const (
		// crashes is how many times within these four minutes all connections of a full account may be lost with their node.
		crashes = 3
		// ownLogins is for backups, checks and repairs, which the declared limit does not count.
		ownLogins = 16
	)
	return (1+crashes)*declared + ownLogins
}
