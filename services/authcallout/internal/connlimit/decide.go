// Package connlimit enforces connection limits for application accounts and for individual users in them.
//
// nats-server's own limit is unsuitable, because it keeps counting a dead node's connections for minutes and evicts clients
// when the count is too high. A [Limiter] only counts connections on servers that respond. It blocks new logins but never
// evicts a client.
//
// The limits are approximate. Simultaneous logins on different nodes can take the same free slot, and a frozen node's slots
// are reused even though it may come back. However, no single node accepts more than the limit, and the server's higher
// max_connections remains as a backstop. During a login storm the count can also be too high, because a client that gives up
// and retries occupies two slots for a few seconds.
//
// These limits aren't access controls, so a login is accepted if its limit is unknown.
package connlimit

// Verdict says whether there is a free connection slot for a login. Every value but Fits also serves as the reason in
// logs and metrics.
type Verdict string

// The verdicts.
const (
	Fits        Verdict = ""
	AccountFull Verdict = "account_full"
	GrantFull   Verdict = "grant_full"
	// NoLeaves only gives the reason early. The server itself rejects such a login, by the account's max_leafnodes.
	NoLeaves Verdict = "no_leaves"
)

// counts are numbers of connections: of a login's account, and of its user in that account.
type counts struct{ account, user int }

// serverUsage is the number of connections on one server that count against a login.
type serverUsage struct {
	counts
	isSilent bool // it is dead, frozen or cut off, so its clients are about to log in elsewhere
}

// decide returns whether one more connection fits into the account's and the user's limits, given the servers' current
// connections. It ignores servers that don't respond. A limit of 0 means no limit. It is a pure function.
func decide(limits counts, servers []serverUsage) Verdict {
	var used counts
	for _, s := range servers {
		if s.isSilent {
			continue
		}
		used.account += s.account
		used.user += s.user
	}

	switch {
	case limits.user > 0 && used.user >= limits.user:
		return GrantFull // the user's limit, which is part of their grant for the account
	case limits.account > 0 && used.account >= limits.account:
		return AccountFull
	}
	return Fits
}
