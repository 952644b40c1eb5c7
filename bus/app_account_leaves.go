package bus

import "time"

// HubDomain is the JetStream domain under which the clients of a leaf node reach the streams of its account. The nodes have no
// domain: subject mappings in that account stand for it.
const HubDomain = "hub"

// LeafSettings are what a leaf node must know of the cluster.
type LeafSettings struct {
	Addresses  []string `json:"addresses" doc:"host:port of each node's listener for leaf nodes"`
	MaxPayload int64    `json:"max_payload" doc:"bytes; a larger message from a leaf node ends its link"`
	CA         string   `json:"ca,omitempty" doc:"the CA certificates that a leaf node must trust, as PEM; only if the request names one account"`
}

// MayBeLeaf reports whether u's tokens for leaf nodes admit one to an account at now. That needs full rights, because patterns do
// not hold for a leaf node: nats-server checks its subjects before the account's mappings, and its reply subjects not at all.
func (u User) MayBeLeaf(account AppAccount, now time.Time) bool {
	grant, hasGrant := u.GrantFor(account, now)
	return hasGrant && grant.Mode == AccountFull && u.Kind().IsMachine() && u.ActiveAt(now)
}
