package api

import (
	"context"
	"net/http"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/workload"
	"unibus.internal/services/membership/internal/api/bridge"
	"unibus.internal/services/membership/internal/api/throttle"
)

// handleWebSocket serves GET /nats, which relays the NATS protocol between a WebSocket client and the local
// nats-server. The request is not signed, because browsers and standard NATS clients can't do that. The connection
// counts as unauthenticated until its NATS login has succeeded.
func (m *authMiddleware) handleWebSocket(w http.ResponseWriter, r *http.Request) {
	x := m.newExchange(w, r, protocol.WebSocketPath)
	defer x.logRequest()

	if err := m.checkUpgrade(x); err != nil {
		x.writeError(x.markNoEffect(err))
		return
	}

	conn := throttle.ConnOf(r.Context())
	ctx := context.WithoutCancel(r.Context())
	upgraded, err := m.cfg.Bridge.Open(w, r, bridge.Peer{
		Address: x.remoteAddr, Network: throttle.NetworkOf(x.remoteAddr),
		// Admit runs once nats-server has accepted the login. It admits only users, not services or operators, and only
		// within the user's connection limit.
		Admit: func(c access.Credential) (bus.UserKey, bool) {
			key, isUser := m.findUser(ctx, c)
			return key, isUser && m.conns.MarkAuthenticated(ctx, key)
		},
		OnClose: func() { m.conns.OnConnState(conn, http.StateClosed) }, // net/http doesn't report the closing of an upgraded connection
	})

	switch {
	case err != nil:
		x.writeError(x.markNoEffect(err))
	case upgraded:
		x.status = http.StatusSwitchingProtocols
	default:
		x.status = http.StatusBadRequest // the handshake failed, and Open has already responded
	}
}

// checkUpgrade checks a WebSocket handshake before connecting to the NATS server. It checks the rate limit, the Origin
// and Upgrade headers, and that this node is ready and has WebSocket enabled.
func (m *authMiddleware) checkUpgrade(x *exchange) error {
	if wait, ok := m.addressLimiter.Allow(throttle.NetworkOf(x.remoteAddr), m.cfg.Now()); !ok {
		return x.rateLimitError("address", wait, m.addressLimiter.Rate, "UNIBUS_RATE_ADDRESS")
	}

	switch origins := x.r.Header.Values("Origin"); {
	case m.cfg.Bridge == nil:
		return bus.E(bus.NotFound, "WebSocket is turned off on this node").WithHint("an admin can set UNIBUS_MAX_WEBSOCKETS")
	case len(origins) > 0 && !isAllowedOrigin(m.cfg.BrowserOrigins, origins): // clients other than browsers send no Origin
		x.reason = "origin"
		return errOrigin
	case !strings.EqualFold(x.r.Header.Get("Upgrade"), "websocket"):
		return bus.E(bus.Invalid, "this request is not a WebSocket handshake").
			WithHint("if you use a load balancer, it must use HTTP/1.1 and forward the Upgrade and Connection headers")
	}

	if ready, _ := m.cfg.Health.Ready(); !ready {
		return bus.E(bus.Unavailable, "this node is not ready")
	}
	return nil
}

// findUser returns the key of the user who owns a credential that nats-server has accepted. ok is false for the
// credential of a service or an operator.
func (m *authMiddleware) findUser(ctx context.Context, c access.Credential) (key bus.UserKey, ok bool) {
	if key, ok := ownerOf(m.cfg.View.State(), c); ok {
		return key, true
	}

	// The auth service may know a new user or login token before this service does, so catch up with the stream and try
	// again.
	ctx, cancel := context.WithTimeout(ctx, authTimeout)
	defer cancel()
	if m.cfg.View.Barrier(ctx) != nil {
		return bus.UserKey{}, false
	}
	return ownerOf(m.cfg.View.State(), c)
}

// ownerOf returns the key of the user to whom credential c belongs in state. ok is false if there is no such user.
func ownerOf(state access.State, c access.Credential) (_ bus.UserKey, ok bool) {
	if id, isToken := bus.LoginTokenID(c.Token); isToken {
		u, known := state.TokenHolder(id)
		return u.Key, known
	}
	if c.WorkloadToken != "" {
		verdict := workload.Decide(state, c.WorkloadToken)
		return verdict.Machine.Key, verdict.IsFromOwner // IsFromOwner: signed for the repository or project that the login names
	}
	key, _ := bus.ParseUserKey(c.NKey) // no user has the zero key
	_, _, known := state.User(key)
	return key, known
}

var errOrigin = bus.E(bus.Forbidden, "web pages from this origin are not allowed to use unibus").
	WithHint("an admin can add it to UNIBUS_BROWSER_ORIGINS")

// isAllowedOrigin reports whether origins, a request's Origin headers, consists of exactly one allowed origin. Browsers
// send one such header; other clients send none.
func isAllowedOrigin(allowed, origins []string) bool {
	return len(origins) == 1 && slices.Contains(allowed, origins[0])
}
