package callout

import (
	"context"

	"github.com/nats-io/jwt/v2"

	"unibus.internal/bus"
	"unibus.internal/bus/lease"
	"unibus.internal/bus/sys"
)

// This file has what differs for the link of a leaf node. Whether its user may still be one is part of access.Access.ForLogin.

// The reasons for a credential that does not suit its kind of connection.
const (
	reasonNotALeaf  = "not_a_leaf"
	reasonLeafToken = "leaf_token"
)

func (r *authRequest) isLeaf() bool { return r.clientKind == "Leafnode" }

// connectionType returns the only kind of connection for which the response to r is valid.
func (r *authRequest) connectionType() string {
	if r.isLeaf() {
		return jwt.ConnectionTypeLeafnode
	}
	return jwt.ConnectionTypeStandard
}

// refuseConnectionKind returns why a token does not admit a leaf node or a client, or "" if it does. It is a pure function.
func refuseConnectionKind(isLeaf bool, token bus.LoginToken) (reason string) {
	switch {
	case isLeaf && !token.Leaf:
		return reasonNotALeaf
	case !isLeaf && token.Leaf:
		return reasonLeafToken
	}
	return ""
}

func (c *connection) link() sys.LeafLink {
	return sys.LeafLink{Server: c.id.server.id, Node: c.id.server.node, Account: c.Login.Account.NATSAccount(), CID: c.id.cid}
}

// kickLink carries out a kick of a link, which may take several requests. The disconnect event or expireKick can end it sooner.
func (e *Enforcer) kickLink(k *kick) {
	ctx, cancel := context.WithTimeout(context.Background(), lease.MaxLease) //nolint:forbidigo // an event has no caller
	defer cancel()
	e.finishKickByID(k.id, k.conn.link().Kick(ctx, e.cfg.Control))
}

// checkUnlistedLink forgets a link that its server's list lacks, if the list of its account lacks it too.
func (e *Enforcer) checkUnlistedLink(c *connection) {
	ctx, cancel := context.WithTimeout(context.Background(), answerTimeout) //nolint:forbidigo // it outlasts its sweep
	defer cancel()
	isGone := c.link().IsGone(ctx, e.cfg.Control)
	e.mu.Lock()
	defer e.unlock()
	if isGone {
		e.handleDisconnect(c.id)
	} else {
		e.sweepSoon(c.id.server.node)
	}
}
