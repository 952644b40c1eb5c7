package health

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"time"

	"github.com/nats-io/nats.go"
)

// securityPosture is the result of the security checks of the local nats-server.
type securityPosture struct {
	authEnforced bool // the server rejected a connection without credentials, and has no listener that bypasses the auth callout
	acl          bool // permissions confine our own connection to account CTRL
	tls          bool // our connection uses TLS 1.2 or later
	cluster      bool // the server is in a cluster, and another server was seen recently
}

// probeSecurity runs the security checks on the local nats-server and stores the result. The server must use TLS, be
// part of a cluster, enforce permissions and reject anonymous clients. probeSecurity also checks for incompatible
// feature flags.
func (c *Checker) probeSecurity(ctx context.Context) {
	var posture securityPosture
	if state, err := c.cfg.Conn.TLSConnectionState(); err == nil {
		posture.tls = state.Version >= tls.VersionTLS12
	}
	posture.cluster = c.cfg.Conn.ConnectedClusterName() != "" && c.peersSeen()
	posture.acl = c.hasPermissionLimits(ctx) // our own connection is confined by permissions
	listenerFault := c.probeListeners(ctx)   // a listener that bypasses the auth callout, or ""
	c.probeFeatures(ctx)                     // stores its own result
	posture.authEnforced = c.rejectsAnonymous(ctx) && listenerFault == ""

	c.mu.Lock()
	defer c.mu.Unlock()
	c.posture = posture
}

// peersSeen reports whether a stream had a current follower recently. During an
// election no stream reports followers.
func (c *Checker) peersSeen() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return !c.followerSeenAt.IsZero() && c.cfg.Now().Sub(c.followerSeenAt) < leaderGrace
}

// hasPermissionLimits reports whether the local server enforces permissions. It asks the server about our own
// connection, which must be in the control account CTRL and restricted by allow lists.
func (c *Checker) hasPermissionLimits(ctx context.Context) bool {
	probeCtx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	serverID := c.cfg.Conn.ConnectedServerId()
	response, err := c.cfg.Conn.RequestWithContext(probeCtx, "$SYS.REQ.USER.INFO", nil)
	return c.permissionsCheck.update(serverID, c.cfg.Now(), response, err)
}

// permissionsCheck records which server last showed that it restricts our connection with permissions, and when.
type permissionsCheck struct {
	serverID string // changes at each restart
	at       time.Time
}

// update records the result of a $SYS.REQ.USER.INFO request, which asks a server for our connection's permissions. It
// reports whether that server is known to enforce them. If not, the node fails its "acl" readiness check, and reports
// that it isn't fit to serve clients.
func (p *permissionsCheck) update(serverID string, now time.Time, response *nats.Msg, err error) bool {
	switch {
	case errors.Is(err, context.DeadlineExceeded):
		// A timeout may only mean that the node is busy, because the response waits in the same queue as events and
		// connection lists. Failing a busy node would move its load to the other nodes. So the check still passes if
		// the same server has passed it within permissionsGrace.
		return serverID == p.serverID && now.Sub(p.at) < permissionsGrace
	case err == nil && isRestrictedToControlAccount(response.Data):
		*p = permissionsCheck{serverID, now}
		return true
	}

	// The request failed in another way, or the connection isn't restricted. Forget the last success.
	*p = permissionsCheck{}
	return false
}

// isRestrictedToControlAccount reports whether a response to $SYS.REQ.USER.INFO shows a connection in the account CTRL,
// with allow lists for both publishing and subscribing.
func isRestrictedToControlAccount(userInfo []byte) bool {
	var info struct {
		Data struct {
			Account     string `json:"account"`
			Permissions *struct {
				Publish   *struct{ Allow []string } `json:"publish"`
				Subscribe *struct{ Allow []string } `json:"subscribe"`
			} `json:"permissions"`
		} `json:"data"`
	}

	if json.Unmarshal(userInfo, &info) != nil || info.Data.Account != "CTRL" || info.Data.Permissions == nil {
		return false
	}
	p := info.Data.Permissions
	return p.Publish != nil && len(p.Publish.Allow) > 0 && p.Subscribe != nil && len(p.Subscribe.Allow) > 0
}
