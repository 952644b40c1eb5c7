package monitoring

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"net/http"
	"sync"
	"time"

	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/internal/health/scrape"
)

const scrapeTimeout = 10 * time.Second

// Target is one service of one node, with the result of a scrape from this host.
type Target struct {
	Node      string `json:"node"`
	Job       string `json:"job"`
	URL       string `json:"url"`
	Error     string `json:"error,omitempty"`
	IsRefused bool   `json:"refused,omitempty" doc:"True if the node rejected the secret. The exit code is then 3, whereas an unreachable node only causes a warning."`
}

// TryTargets scrapes each service of each node once, in the same way as Prometheus, and returns the results.
func TryTargets(ctx context.Context, inv *inventory.Inventory, ca []byte, secret string) []Target {
	ctx, cancel := context.WithTimeout(ctx, scrapeTimeout)
	defer cancel()

	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(ca)
	transport := &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots, MinVersion: tls.VersionTLS12}, DisableKeepAlives: true}

	var targets []Target
	for _, n := range inv.Nodes {
		for _, j := range jobs() {
			targets = append(targets, Target{Node: n.Name, Job: j.name, URL: n.APIURL() + j.path})
		}
	}

	var scrapes sync.WaitGroup
	for i := range targets {
		scrapes.Go(func() { targets[i].scrapeOnce(ctx, transport, secret) })
	}
	scrapes.Wait()
	return targets
}

// scrapeOnce requests the target's metrics, and records any failure in t.Error and t.IsRefused.
func (t *Target) scrapeOnce(ctx context.Context, transport *http.Transport, secret string) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, t.URL, nil)
	if err != nil {
		t.Error = err.Error()
		return
	}
	req.Header.Set("Authorization", "Bearer "+secret)

	resp, err := transport.RoundTrip(req)
	if err != nil {
		t.Error = "no answer: " + err.Error()
		return
	}
	_ = resp.Body.Close()

	t.IsRefused = resp.StatusCode == http.StatusUnauthorized
	switch {
	case resp.StatusCode == http.StatusOK:
	case t.IsRefused:
		t.Error = "it does not accept the secret: check that membership can read " + scrape.AccessFile + " beside its client CA"
	case resp.StatusCode == http.StatusBadGateway:
		t.Error = "its auth service does not answer"
	default:
		t.Error = "it answers " + http.StatusText(resp.StatusCode)
	}
}
