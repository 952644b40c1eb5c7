package callout

import (
	"context"

	"github.com/nats-io/jwt/v2"

	"unibus.internal/internal/control/lease"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/natsd/sys"
)

// This file has what differs for the connection of a leaf node. Whether its user may still be a leaf node is decided by
// access.Access.ForLogin.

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

// checkTokenKind returns the reason for rejecting a leaf node with a client's login token, or a client with a leaf
// node's token. It returns "" if the token suits the connection. It is a pure function.
func checkTokenKind(isLeaf bool, token record.LoginToken) (reason string) {
	switch {
	case isLeaf && !token.Leaf:
		return reasonNotALeaf
	case !isLeaf && token.Leaf:
		return reasonLeafToken
	}
	return ""
}

func (c *connection) leafLink() sys.LeafLink {
	return sys.LeafLink{Server: c.id.server.id, Node: c.id.server.node, Account: c.Login.Account.NATSAccount(), CID: c.id.cid}
}

// kickLeafNode closes a leaf node's connection, which may take several requests. The disconnect event or expireKick can
// finish the kick sooner.
func (e *Enforcer) kickLeafNode(k *kick) {
	ctx, cancel := context.WithTimeout(context.Background(), lease.MaxLease) //nolint:forbidigo // an event has no caller
	defer cancel()
	e.finishKickByID(k.id, k.conn.leafLink().Kick(ctx, e.cfg.Control))
}

// checkUnlistedLeafNode handles a leaf node connection that was missing when its server listed all its connections (a
// sweep). That can happen while the connection is still being set up. If the server's list for the connection's account
// lacks it too, the connection is forgotten. Otherwise the server is swept again.
func (e *Enforcer) checkUnlistedLeafNode(c *connection) {
	ctx, cancel := context.WithTimeout(context.Background(), answerTimeout) //nolint:forbidigo // it outlasts its sweep
	defer cancel()
	isGone := c.leafLink().IsGone(ctx, e.cfg.Control)

	e.mu.Lock()
	defer e.unlock()
	if isGone {
		e.handleDisconnect(c.id)
	} else {
		e.sweepSoon(c.id.server.node)
	}
}
