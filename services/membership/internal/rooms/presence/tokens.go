package presence

import (
	"bytes"
	"context"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/natsd/sys"
)

// tokenPrefix marks a login token in the ledger and in a survey, where tokens are listed alongside the keys of users.
// Recording the last use of a token therefore costs no write to the cluster.
const tokenPrefix = "token:"

// tokenOf returns the ledger's name for the login token with which a connection logged in. ok is false if it used none.
func tokenOf(c sys.Connection) (name string, ok bool) {
	if !bytes.Contains(c.Tags, []byte(tokenPrefix)) { // most connections have none, and their tags are long
		return "", false
	}
	id := access.ReadSession(c.Tags, c.Start, c.IsSuspended()).Login.Token
	return tokenPrefix + id, id != ""
}

// TokenLastSeen returns roughly when the login token with this ID was last in use, or zero. Each survey renews the time
// while a connection has the token.
func (t *Tracker) TokenLastSeen(id string) time.Time { return t.ledger.lastSeen(tokenPrefix + id) }

// FillLastUse sets LastUsed of each token that the nodes have seen in use. While a node is unresponsive, that time may
// be too early. t may be nil.
func (t *Tracker) FillLastUse(ctx context.Context, tokens []bus.LoginTokenInfo) {
	if t == nil || len(tokens) == 0 {
		return
	}
	_, _ = t.currentSurvey(ctx) // if this fails, only this node's own knowledge is used
	for i, token := range tokens {
		tokens[i].LastUsed = optionalTime(t.TokenLastSeen(token.ID))
	}
}
