package nodes

// ConnectionBackstop returns the max_connections that nats-server gets for an account with this declared limit, which the auth
// service holds.
//
// nats-server counts the connections of a crashed node for up to four minutes, beside those that replace them. Above its own limit
// it refuses logins and evicts clients, and some libraries then stop for good.
func ConnectionBackstop(declared int) int {
	const (
		// crashes is how often, within those minutes, all connections of a full account may be lost with their node.
		crashes = 3
		// ownLogins is for backups, checks and repairs, which the declared limit does not count.
		ownLogins = 16
	)
	return (1+crashes)*declared + ownLogins
}
