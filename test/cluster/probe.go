package cluster

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"testing"
	"time"

	"unibus.internal/internal/health/condition"
	"unibus.internal/test/tier"
)

// Health is the response of the membership service at /healthz.
type Health struct {
	Code     int    `json:"-"`
	Status   string `json:"status"`
	Node     string `json:"node"`
	Enforce  bool   `json:"enforce"`
	ACL      bool   `json:"acl"`
	TLS      bool   `json:"tls"`
	Cluster  bool   `json:"cluster"`
	Store    string `json:"store"`
	Replicas int    `json:"replicas"`
	Version  string `json:"version"`
	Error    string `json:"error"`

	Conditions []condition.Active `json:"conditions"`
}

// Client returns an HTTPS client that trusts only this cluster's client CA.
func (l *Layout) Client() (*http.Client, error) { return l.client(0) }

// client returns an HTTPS client that trusts only the cluster's client CA. It connects from node i, or from this
// process if i is 0.
func (l *Layout) client(i int) (*http.Client, error) {
	pem, err := os.ReadFile(l.CA())
	if err != nil {
		return nil, err
	}
	roots := x509.NewCertPool()
	if !roots.AppendCertsFromPEM(pem) {
		return nil, fmt.Errorf("%s holds no certificate", l.CA())
	}

	return &http.Client{
		Timeout: l.probeTimeoutOf(i),
		// Each probe opens a new connection, as a load balancer does. An open
		// connection would hide that the listener is gone.
		Transport: &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots}, DisableKeepAlives: true, DialContext: l.dialContext(i)},
	}, nil
}

// dialContext returns the dial function that connects from node i, or nil (the default dialer) if i is 0.
func (l *Layout) dialContext(i int) func(context.Context, string, string) (net.Conn, error) {
	if i == 0 {
		return nil
	}
	return l.From(i).DialContext
}

// probeClient returns an HTTP client for the loopback listeners of node i.
func (l *Layout) probeClient(i int) *http.Client {
	client := &http.Client{Timeout: l.probeTimeoutOf(i)}
	if l.network != nil {
		client.Transport = &http.Transport{DialContext: l.dialContext(i), DisableKeepAlives: true}
	}
	return client
}

// Healthz returns the health of node i. A 503 is a valid result; an error means that the node did not respond.
func (l *Layout) Healthz(ctx context.Context, i int) (Health, error) {
	client, err := l.client(i)
	if err != nil {
		return Health{}, err
	}
	code, body, err := httpGet(ctx, client, l.APIURL(i)+"/healthz")
	if err != nil {
		return Health{}, err
	}

	h := Health{Code: code}
	if err := json.Unmarshal(body, &h); err != nil {
		return Health{}, fmt.Errorf("%s/healthz answered %d %.80q: %w", l.APIURL(i), code, body, err)
	}
	return h, nil
}

// Healthy returns nil if the membership service on node i answers /healthz with 200.
func (l *Layout) Healthy(ctx context.Context, i int) error {
	h, err := l.Healthz(ctx, i)
	if err != nil {
		return err
	}
	if h.Code != http.StatusOK {
		return fmt.Errorf("%s: %d %s", l.Node(i), h.Code, h.Error)
	}
	return nil
}

// NATSHealthy returns nil if node i's nats-server knows the JetStream leader and has caught up.
func (l *Layout) NATSHealthy(ctx context.Context, i int) error {
	code, body, err := httpGet(ctx, l.probeClient(i), l.MonitorURL(i)+"/healthz")
	if err != nil {
		return err
	}
	if code != http.StatusOK {
		return fmt.Errorf("%s: nats-server: %d %.200s", l.Node(i), code, bytes.TrimSpace(body))
	}
	return nil
}

// CalloutReady returns nil if node i's auth service reports that it is ready to handle logins.
func (l *Layout) CalloutReady(ctx context.Context, i int) error {
	code, body, err := httpGet(ctx, l.probeClient(i), l.AdminURL(i, Authcallout)+"/readyz")
	if err != nil {
		return err
	}
	if code != http.StatusOK {
		return fmt.Errorf("%s: authcallout: %d %.200s", l.Node(i), code, bytes.TrimSpace(body))
	}
	return nil
}

// Monitor returns the body of a monitoring endpoint of node i's nats-server.
func (l *Layout) Monitor(ctx context.Context, i int, path string) ([]byte, error) {
	code, body, err := httpGet(ctx, l.probeClient(i), l.MonitorURL(i)+path)
	if err == nil && code != http.StatusOK {
		err = fmt.Errorf("%s%s: %d", l.MonitorURL(i), path, code)
	}
	return body, err
}

// httpGet sends a GET request, and returns the status code and up to 1 MiB of the body.
func httpGet(ctx context.Context, client *http.Client, url string) (int, []byte, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return 0, nil, err
	}
	resp, err := client.Do(req)
	if err != nil {
		return 0, nil, err
	}
	defer func() { _ = resp.Body.Close() }()

	body, err := io.ReadAll(io.LimitReader(resp.Body, 16<<20))
	return resp.StatusCode, body, err
}

// The first pause is short, because most conditions are true within milliseconds,
// and a test waits for hundreds of them.
const (
	firstPollInterval, pollInterval = 5 * time.Millisecond, 100 * time.Millisecond
	// maxPollInterval limits the pause after a slow check, such as one that runs a command.
	maxPollInterval = 500 * time.Millisecond
	// holdInterval is the interval at which Hold checks its condition.
	holdInterval = 200 * time.Millisecond
)

// Poll calls cond until it returns nil or ctx is canceled. In the latter case, the error wraps cond's last error. The
// pauses grow to a tenth of a second, or to the time that cond took, so that polling doesn't keep a CPU busy.
func Poll(ctx context.Context, cond func(context.Context) error) error {
	return poll(ctx, pollInterval, cond)
}

// poll calls cond until it returns nil or ctx is canceled. In the latter case, the error wraps cond's last error. The
// pause between calls doubles up to maxPause.
func poll(ctx context.Context, maxPause time.Duration, cond func(context.Context) error) error {
	var lastErr error
	for pause := firstPollInterval; ; pause = min(2*pause, maxPause) {
		began := time.Now()
		err := cond(ctx)
		if err == nil {
			return nil
		}

		// Prefer a real error to the "deadline exceeded" from a call that ctx interrupted.
		if ctx.Err() == nil || lastErr == nil {
			lastErr = err
		}

		// After a slow call, pause for as long as the call took, up to maxPollInterval.
		select {
		case <-ctx.Done():
			return fmt.Errorf("%w: %w", context.Cause(ctx), lastErr)
		case <-time.After(max(pause, min(time.Since(began), maxPollInterval))):
		}
	}
}

// Get sends a GET request, and returns the status and the body of the response.
func Get(ctx context.Context, url string) (int, string, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return 0, "", err
	}
	res, err := http.DefaultClient.Do(req)
	if err != nil {
		return 0, "", err
	}

	defer func() { _ = res.Body.Close() }()
	body, err := io.ReadAll(res.Body)
	return res.StatusCode, string(body), err
}

// Wait returns after d, or when ctx is canceled. It is for planned outages. To wait for a condition, use WaitFor.
func Wait(ctx context.Context, d time.Duration) {
	select {
	case <-ctx.Done():
	case <-time.After(d):
	}
}

// WaitFor fails the test unless cond returns nil in time. timeout should be enough for an idle host, and is extended to
// at least Patience. what describes the condition, such as "all messages to arrive".
func WaitFor(t testing.TB, timeout time.Duration, what string, cond func() error) {
	t.Helper()
	WaitWithin(t, Patient(timeout), what, cond)
}

// WaitWithin is like WaitFor, but never extends timeout. Use it if the time is itself the assertion: a promised time,
// or the time after which something else would make cond true.
func WaitWithin(t testing.TB, timeout time.Duration, what string, cond func() error) {
	t.Helper()
	if err := wait(t, timeout, what, cond); err != nil {
		t.Fatal(err)
	}
}

// WaitReady is like WaitFor, but for a precondition of the test, such as a leader, a listening port or a connection. If
// the wait fails, the test may get a second try. So never use it to wait for a message or for access to be revoked (see
// tier.GiveUp).
func WaitReady(t testing.TB, timeout time.Duration, what string, cond func() error) {
	t.Helper()
	if err := wait(t, Patient(timeout), what, cond); err != nil {
		tier.GiveUp(t, "%v", err)
	}
}

// wait polls cond until it returns nil, and logs how long that took. It returns an error after timeout. what describes
// the condition in the log and the error.
func wait(t testing.TB, timeout time.Duration, what string, cond func() error) error {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), timeout)
	defer cancel()

	start := time.Now()
	if err := Poll(ctx, func(context.Context) error { return cond() }); err != nil {
		return fmt.Errorf("waited %s for %s: %w", time.Since(start).Round(time.Millisecond), what, err)
	}
	t.Logf("%s: %s", what, time.Since(start).Round(time.Millisecond))
	return nil
}

// Hold polls cond for the given time, and fails the test if cond ever returns an error.
func Hold(t testing.TB, during time.Duration, what string, cond func() error) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), during)
	defer cancel()

	// poll stops at the first nil result, so invert cond: keep polling while it holds.
	errStillHolds := errors.New("holds")
	var violation error
	_ = poll(ctx, holdInterval, func(context.Context) error {
		if violation = cond(); violation != nil {
			return nil
		}
		return errStillHolds
	})

	if violation != nil {
		t.Fatalf("%s did not hold for %s: %v", what, during, violation)
	}
}
