package api

import (
	"context"
	"net/http"

	"unibus.internal/bus"
	"unibus.internal/services/membership/internal/api/throttle"
	"unibus.internal/services/membership/internal/api/webhook"
)

// serveWebhook serves a request of a webhook or a read token, and logs it like any other.
func (s *Server) serveWebhook(w http.ResponseWriter, r *http.Request) {
	// The route appears in the log and in metrics, so it omits the secret that the path may contain.
	routeName := webhook.PostPath
	if r.URL.Path == webhook.ReadPath {
		routeName = webhook.ReadPath
	}
	x := s.auth.newExchange(w, r, routeName)
	defer x.logRequest()

	hookExchange := &webhook.Exchange{Writer: w, Request: r, Gate: webhookGate{x}}
	resp := s.webhooks.Serve(hookExchange)
	x.reason = hookExchange.Reason
	x.code = hookExchange.Code

	x.discardBody()
	x.status = resp.Status
	resp.Send(w)
}

// WarnExpiringHooks warns the rooms of quiet webhooks that are about to expire.
func (s *Server) WarnExpiringHooks(ctx context.Context) { s.webhooks.WarnExpiringHooks(ctx) }

// webhookGate implements webhook.Gate with the limits of the auth middleware.
type webhookGate struct{ x *exchange }

func (g webhookGate) AllowAddress() bool {
	_, ok := g.x.auth.addressLimiter.Allow(throttle.NetworkOf(g.x.remoteAddr), g.x.auth.cfg.Now())
	return ok
}

func (g webhookGate) CheckOrigin() error {
	if !isAllowedOrigin(g.x.auth.cfg.BrowserOrigins, g.x.r.Header.Values("Origin")) {
		return errOrigin
	}
	return nil
}

func (g webhookGate) AcquireBodyReader() (release func(), err error) {
	return g.x.auth.acquireBodyReader(g.x)
}

func (g webhookGate) MarkAuthenticated(hook bus.UserKey) {
	g.x.key = hook
	g.x.authenticated = true
	if !g.x.auth.conns.MarkAuthenticated(g.x.r.Context(), hook) {
		g.x.w.Header().Set("Connection", "close") // the hook has too many connections
	}
}

func (g webhookGate) CountRejectedSecret() {
	g.x.auth.metrics.authRejected.WithLabelValues("hook").Inc()
}
