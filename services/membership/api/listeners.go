package api

import (
	"context"
	"strings"

	"unibus.internal/bus/sys"
)

// listenersUnknown is the health failure reported until nats-server's monitoring endpoint has responded once. Until
// then the server's listeners are unknown.
const listenersUnknown = "not proven that its nats-server has no other listeners: its monitor (UNIBUS_MONITOR_URL) does not answer"

// probeListeners checks whether the local nats-server has a listener that bypasses the auth callout. It stores and
// returns a description of the problem, or "" if there is none. If the monitoring endpoint does not respond, the
// previous result is kept, because listeners change only on a restart.
func (h *Health) probeListeners(ctx context.Context) (fault string) {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	varz, err := h.cfg.Monitor.Varz(ctx)
	h.mu.Lock()
	was := h.listenerFault
	if err == nil {
		h.listenerFault = listenerProblem(&varz)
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
	return "its nats-server has a listener that bypasses access control (" + strings.Join(open, ", ") +
		"); remove it and restart the server. To find it, on the node: unibusctl config check --dir /etc/unibus"
}
