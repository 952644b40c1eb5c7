package api

import (
	"context"
	"strings"

	"unibus.internal/bus/sys"
)

// listenersUnknown is the fault until the monitor of the server has answered once.
const listenersUnknown = "not proven that its nats-server has no other listeners: its monitor (UNIBUS_MONITOR_URL) does not answer"

// probeListeners notes whether the local server has a way in that bypasses the auth callout. Without a
// response the last result stays: a listener only comes and goes with a restart.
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

// listenerProblem returns why a server does not enforce access, or "". It names no port, because
// /healthz is public.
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
