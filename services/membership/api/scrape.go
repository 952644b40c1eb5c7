package api

import (
	"net/http"
	"net/netip"
)

// limitScrapes returns cfg.Scrapes behind the rate limit of an address. Scrapes are counted apart from other requests, so
// that a busy program at the address of Prometheus cannot make a node look dead. Like health probes, they are not logged.
func limitScrapes(cfg Config, m *metrics) http.HandlerFunc {
	limiter := newRateLimiter[netip.Prefix](cfg.AddressRate)
	return func(w http.ResponseWriter, r *http.Request) {
		from := rateLimitPrefix(clientAddress(r, cfg.Proxies))
		if _, ok := limiter.allow(from, cfg.Now()); !ok {
			m.rateLimited.WithLabelValues("address").Inc()
			http.Error(w, "too many scrapes from this address", http.StatusTooManyRequests)
			return
		}
		cfg.Scrapes.ServeHTTP(w, r)
	}
}
