package health

import (
	"context"
	"errors"
	"net"
	"net/url"
	"strconv"
	"strings"
	"time"

	"unibus.internal/internal/natsd/sys"
	"unibus.internal/services/membership/internal/accounts/leafguard"
)

// listenersUnknown is the health failure reported until nats-server's monitoring endpoint has responded once. Until
// then the server's listeners are unknown.
const listenersUnknown = "not proven that its nats-server has no other listeners: its monitor (UNIBUS_MONITOR_URL) does not answer"

// leafListener is the sys.ForeignListener.Kind of the listener for leaf nodes.
const leafListener = "leafnode"

// probeListeners checks whether the local nats-server has a listener that bypasses the auth callout. It stores and
// returns a description of the problem, or "" if there is none. If the monitoring endpoint does not respond, the
// previous result is kept, because listeners change only on a restart.
func (c *Checker) probeListeners(ctx context.Context) (fault string) {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()

	varz, err := c.cfg.Monitor.Varz(ctx)
	var problem string
	if err == nil {
		problem = listenerProblem(&varz)
	}
	if err == nil && problem == "" {
		problem = c.probeLeafListener(ctx, &varz)
	}

	c.mu.Lock()
	previous := c.listenerFault
	if err == nil {
		c.listenerFault = problem
	}
	fault = c.listenerFault
	c.mu.Unlock()

	if fault != "" && fault != previous {
		c.cfg.Log.Error("clients can bypass the auth callout; this node leaves service", "why", fault)
	}
	return fault
}

// listenerProblem describes the listeners in varz that bypass access control, or returns "" if there are none. The text
// omits port numbers, because /healthz is public.
func listenerProblem(varz *sys.Varz) string {
	var openKinds []string
	for _, l := range varz.ForeignListeners() {
		if l.Open {
			openKinds = append(openKinds, l.Kind)
		}
	}
	if len(openKinds) == 0 {
		return ""
	}
	return describeBypass(openKinds...)
}

func describeBypass(kinds ...string) string {
	return "its nats-server has a listener that bypasses access control (" + strings.Join(kinds, ", ") +
		"); remove it and restart the server. To find it, on the node: unibusctl config check --dir /etc/unibus"
}

// leafProbeResult is the result of a test login at the leaf node listener, for the server process that started at
// serverStart.
type leafProbeResult struct {
	serverStart  time.Time
	bypassesAuth bool
}

// probeLeafListener checks with a test login that the local server's leaf node listener has no users of its own, who
// would bypass the auth callout. It returns a description of the problem, or "" if there is none or the server has no
// such listener. The result is cached until the server restarts, because a reload can't change that listener's logins.
func (c *Checker) probeLeafListener(ctx context.Context, varz *sys.Varz) string {
	if varz.Leaf.Port == 0 {
		return ""
	}

	if cached := c.leafProof.Load(); cached == nil || !cached.serverStart.Equal(varz.Start) {
		// ErrForeign means that the listener has users of its own. Any other error leaves the question open, and isn't
		// cached.
		err := c.loginAsLeaf(ctx, varz.Leaf.Port)
		if err != nil && !errors.Is(err, leafguard.ErrForeign) {
			c.cfg.Log.Warn("the leaf listener cannot be tried", "err", err)
			return "not proven that its listener for leaf nodes has no logins of its own: it does not answer"
		}
		c.leafProof.Store(&leafProbeResult{serverStart: varz.Start, bypassesAuth: err != nil})
	}

	if c.leafListenerBypassesAuth(varz) {
		return describeBypass(leafListener)
	}
	return ""
}

// loginAsLeaf makes a test login at the local server's leaf node listener on port. It returns leafguard.ErrForeign if
// the listener has users of its own, who would bypass the auth callout.
func (c *Checker) loginAsLeaf(ctx context.Context, port int) error {
	server, err := url.Parse(c.cfg.Conn.Servers()[0])
	if err != nil {
		return err
	}
	roots, err := c.cfg.Roots()
	if err != nil {
		return err
	}
	return leafguard.Probe(ctx, net.JoinHostPort(server.Hostname(), strconv.Itoa(port)), roots, c.cfg.SeedFile)
}

// leafListenerBypassesAuth reports whether a test login has shown that the running server's leaf node listener bypasses
// the auth callout.
func (c *Checker) leafListenerBypassesAuth(varz *sys.Varz) bool {
	result := c.leafProof.Load()
	return result != nil && result.serverStart.Equal(varz.Start) && result.bypassesAuth
}
