package api

import (
	"context"
	"errors"
	"net"
	"net/url"
	"strconv"
	"strings"
	"time"

	"unibus.internal/bus/sys"
	"unibus.internal/services/membership/internal/leafguard"
)

// listenersUnknown is the health failure reported until nats-server's monitoring endpoint has responded once. Until
// then the server's listeners are unknown.
const listenersUnknown = "not proven that its nats-server has no other listeners: its monitor (UNIBUS_MONITOR_URL) does not answer"

// leafListener is the Kind of a sys.ForeignListener.
const leafListener = "leafnode"

// probeListeners checks whether the local nats-server has a listener that bypasses the auth callout. It stores and
// returns a description of the problem, or "" if there is none. If the monitoring endpoint does not respond, the
// previous result is kept, because listeners change only on a restart.
func (h *Health) probeListeners(ctx context.Context) (fault string) {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	varz, err := h.cfg.Monitor.Varz(ctx)
	var problem string
	if err == nil {
		problem = listenerProblem(&varz)
	}
	if err == nil && problem == "" {
		problem = h.probeLeafListener(ctx, &varz)
	}
	h.mu.Lock()
	was := h.listenerFault
	if err == nil {
		h.listenerFault = problem
	}
	fault = h.listenerFault
	h.mu.Unlock()
	if fault != "" && fault != was {
		h.cfg.Log.Error("clients can bypass the auth callout; this node leaves service", "why", fault)
	}
	return fault
}

// listenerProblem describes the listeners in varz that bypass access control, or returns "" if there are none. The text
// omits port numbers, because /healthz is public.
func listenerProblem(varz *sys.Varz) string {
	var open []string
	for _, l := range varz.ForeignListeners() {
		if l.Open {
			open = append(open, l.Kind)
		}
	}
	if len(open) == 0 {
		return ""
	}
	return describeBypass(open...)
}

func describeBypass(kinds ...string) string {
	return "its nats-server has a listener that bypasses access control (" + strings.Join(kinds, ", ") +
		"); remove it and restart the server. To find it, on the node: unibusctl config check --dir /etc/unibus"
}

// leafProof is the result of the login at the leaf listener of the server that has started at serverStart.
type leafProof struct {
	serverStart time.Time
	isForeign   bool
}

// probeLeafListener is like listenerProblem, for a leaf listener that the configuration declares. One answer holds until the server
// restarts, because no reload can change that listener's logins.
func (h *Health) probeLeafListener(ctx context.Context, varz *sys.Varz) string {
	if varz.Leaf.Port == 0 {
		return ""
	}
	if proof := h.leafProof.Load(); proof == nil || !proof.serverStart.Equal(varz.Start) {
		err := h.loginAsLeaf(ctx, varz.Leaf.Port)
		if err != nil && !errors.Is(err, leafguard.ErrForeign) {
			h.cfg.Log.Warn("the leaf listener cannot be tried", "err", err)
			return "not proven that its listener for leaf nodes has no logins of its own: it does not answer"
		}
		h.leafProof.Store(&leafProof{serverStart: varz.Start, isForeign: err != nil})
	}
	if h.hasForeignLeafListener(varz) {
		return describeBypass(leafListener)
	}
	return ""
}

func (h *Health) loginAsLeaf(ctx context.Context, port int) error {
	server, err := url.Parse(h.cfg.Conn.Servers()[0])
	if err != nil {
		return err
	}
	roots, err := h.cfg.Roots()
	if err != nil {
		return err
	}
	return leafguard.Probe(ctx, net.JoinHostPort(server.Hostname(), strconv.Itoa(port)), roots, h.cfg.SeedFile)
}

func (h *Health) hasForeignLeafListener(varz *sys.Varz) bool {
	proof := h.leafProof.Load()
	return proof != nil && proof.serverStart.Equal(varz.Start) && proof.isForeign
}
