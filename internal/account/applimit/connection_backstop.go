package applimit

// connectionBackstop returns the max_connections to configure in nats-server for an account with the declared
// connection limit. The auth service enforces the declared limit, and max_connections is only a higher safety net.
//
// The margin is needed because nats-server counts a crashed node's connections for up to four minutes, in addition to
// the connections that replace them. Above its own limit it rejects logins and evicts clients, and some libraries then
// never reconnect.
func connectionBackstop(declared int64) int64 {
	const (
		// toleratedCrashes is how often, within those four minutes, a full account may lose all its connections to a
		// crash.
		toleratedCrashes = 3
		// internalLogins leaves room for backups, checks and repairs, which don't count towards the declared limit.
		internalLogins = 16
	)
	return (1+toleratedCrashes)*declared + internalLogins
}
