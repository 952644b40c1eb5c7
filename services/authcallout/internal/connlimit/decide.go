// Package connlimit holds application accounts, and single users in them, to their limits of connections.
//
// nats-server cannot do that: it counts the connections of a dead node for minutes, and evicts clients when it finds too many.
// A [Limiter] counts only the connections on servers that answer, and only ever keeps a new login out.
//
// The limits are approximate. Logins at different nodes at the same moment can take the same free place, and the places of a
// frozen node are given away although it may return. Each node alone admits no more than the limit, and the server's own, higher
// max_connections remains as a backstop. A limit is not an access control, so a login is admitted while its limit is unknown. In a
// storm of logins the count can also be too high: a client that gives up a login and tries again has two places for some seconds.
package connlimit

// Verdict says whether a login has a place. Every value but Fits also serves as the reason in logs and metrics.
type Verdict string

// The verdicts.
const (
	Fits        Verdict = ""
	AccountFull Verdict = "account_full"
	GrantFull   Verdict = "grant_full"
	// NoLeaves only gives the reason early. The server itself refuses such a login, by the account's max_leafnodes.
	NoLeaves Verdict = "no_leaves"
)

// counts are numbers of connections: of a login's account, and of its user in that account.
type counts struct{ account, user int }

// serverUsage is what one server holds of a login's account.
type serverUsage struct {
	counts
	isSilent bool // it is dead, frozen or cut off, so its clients are about to log in elsewhere
}

// decide says whether one more connection fits into limits. A limit of 0 means no limit. It is a pure function.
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
		return GrantFull
	case limits.account > 0 && used.account >= limits.account:
		return AccountFull
	}
	return Fits
}
