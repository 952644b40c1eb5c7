package api

import (
	"net/http"
	"net/netip"

	"unibus.internal/services/membership/internal/api/throttle"
)

// limitScrapes returns cfg.Scrapes, the handler for Prometheus, behind a rate limit per address. Scrapes are counted
// separately from other requests, so that a busy application at Prometheus's address can't make a node look dead. Like
// health probes, scrapes are not logged.
func limitScrapes(cfg Config, m *metrics) http.HandlerFunc {
	limiter := throttle.NewRateLimiter[netip.Prefix](cfg.AddressRate)
	return func(w http.ResponseWriter, r *http.Request) {
		from := throttle.NetworkOf(throttle.ClientAddress(r, cfg.Proxies))
		if _, ok := limiter.Allow(from, cfg.Now()); !ok {
			m.rateLimited.WithLabelValues("address").Inc()
			http.Error(w, "too many scrapes from this address", http.StatusTooManyRequests)
			return
		}
		cfg.Scrapes.ServeHTTP(w, r)
	}
}
