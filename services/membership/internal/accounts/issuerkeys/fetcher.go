// Package issuerkeys refreshes the public keys that verify workload tokens, such as those Kubernetes issues to pods. One
// node, the primary, downloads each issuer's keys and stores any changes. Any node also does so at an admin's request.
// Logins never wait for a download, and if one fails, the previous keys stay in use.
package issuerkeys

import (
	"context"
	"encoding/json"
	"log/slog"
	"strings"
	"sync"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/prometheus/client_golang/prometheus"

	"unibus.internal/bus"
	"unibus.internal/internal/control/admin"
	"unibus.internal/internal/control/workload"
	"unibus.internal/internal/tick"
)

const (
	// statusPrefix, followed by an issuer's name, is the subject for its fetch status. accounts.conf
	// allows unibus.ask.*.*.
	statusPrefix = "unibus.ask.issuer-status."
	// statusInterval is how often the primary repeats each status, for a node that has restarted.
	statusInterval = 15 * time.Second
	checkInterval  = time.Second
	storeTimeout   = 30 * time.Second
	maxErrorLength = 300
)

// Config configures a Fetcher.
type Config struct {
	Admin     *admin.Live // acts as the service
	IsPrimary func() bool
	Log       *slog.Logger
}

// Fetcher downloads issuers' keys and tracks the results. It is a prometheus.Collector, and safe for concurrent use.
type Fetcher struct {
	cfg     Config
	fetches *prometheus.CounterVec
	failing *prometheus.Desc

	mu           sync.Mutex
	statuses     map[bus.IssuerName]fetchStatus
	unknownKeyAt map[bus.IssuerName]time.Time
	isRunning    map[bus.IssuerName]bool
}

// New returns a Fetcher. Call Run to start it.
func New(cfg Config) *Fetcher {
	f := &Fetcher{
		cfg: cfg, statuses: map[bus.IssuerName]fetchStatus{}, unknownKeyAt: map[bus.IssuerName]time.Time{}, isRunning: map[bus.IssuerName]bool{},
		fetches: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "unibus_issuer_fetches_total",
			Help: "Attempts to download the signing keys of a token issuer such as Kubernetes, by result (ok or failed). One node downloads " +
				"them for the cluster.",
		}, []string{"result"}),
		failing: prometheus.NewDesc("unibus_issuers_failing", "Token issuers whose signing keys could not be downloaded or stored at the last attempt.", nil, nil),
	}

	// Create both series, so that they are exported from the start.
	f.fetches.WithLabelValues("ok")
	f.fetches.WithLabelValues("failed")
	return f
}

// Run keeps the token issuers' signing keys up to date until ctx is canceled. Only the primary node fetches keys, and
// it regularly sends the results to the other nodes.
func (f *Fetcher) Run(ctx context.Context) {
	for prefix, handle := range map[string]nats.MsgHandler{
		workload.KeyRequestPrefix: f.handleUnknownKey,
		statusPrefix:              f.handleStatus,
	} {
		if _, err := f.cfg.Admin.Conn.Subscribe(prefix+"*", handle); err != nil {
			f.cfg.Log.Error("new keys of issuers are noticed only hourly", "err", err)
		}
	}

	var running sync.WaitGroup
	defer running.Wait()
	var announcedAt time.Time
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.NextTick(time.Now(), checkInterval):
		}

		issuers := f.cfg.Admin.View.State().Issuers()
		if len(issuers) == 0 || !f.cfg.IsPrimary() {
			continue
		}

		now := f.cfg.Admin.Now()
		for _, issuer := range issuers {
			if f.claimIfDue(issuer, now) { // in parallel, so that an unresponsive issuer doesn't delay the others
				running.Go(func() { f.refresh(ctx, issuer.Name) })
			}
		}

		if now.Sub(announcedAt).Abs() >= statusInterval {
			announcedAt = now
			for _, issuer := range issuers {
				f.announce(issuer)
			}
		}
	}
}

// claimIfDue reports whether a fetch for issuer should start now, and if so marks it as running.
func (f *Fetcher) claimIfDue(issuer bus.Issuer, now time.Time) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.isRunning[issuer.Name] || !isDue(issuer, f.statuses[issuer.Name], f.unknownKeyAt[issuer.Name], now) {
		return false
	}
	f.isRunning[issuer.Name] = true
	return true
}

// refresh makes a scheduled fetch, which claimIfDue has marked as running.
func (f *Fetcher) refresh(ctx context.Context, name bus.IssuerName) {
	ctx, cancel := context.WithTimeout(ctx, fetchTimeout+storeTimeout)
	defer cancel()
	_, _ = f.update(ctx, request{issuer: name, actor: f.cfg.Admin}) // update logs and announces a failure

	f.mu.Lock()
	defer f.mu.Unlock()
	delete(f.isRunning, name)
}

// recordOutcome notes how a fetch that began at startedAt has ended, and sends that to the other nodes.
func (f *Fetcher) recordOutcome(issuer bus.Issuer, startedAt time.Time, err error) {
	previous, _ := f.statusOf(issuer)
	outcome := fetchStatus{
		Issuer: issuer.Name, ChangedAt: issuer.ChangedAt, StartedAt: startedAt,
		FetchedAt: new(startedAt.UTC().Truncate(time.Second)),
	}
	result := "ok"
	if err != nil {
		result = "failed"
		outcome.FetchedAt = previous.FetchedAt
		outcome.Error = describeError(err)
		f.cfg.Log.Warn("cannot fetch the keys of an issuer; the former ones stay", "issuer", issuer.Name, "err", outcome.Error)
	}
	f.fetches.WithLabelValues(result).Inc()

	f.mu.Lock()
	f.statuses[issuer.Name] = outcome
	f.mu.Unlock()
	f.announce(issuer)
}

func describeError(err error) string {
	return bus.Truncate(bus.RedactSecrets(err.Error()), maxErrorLength)
}

// statusOf returns the outcome of the last fetch for issuer. It returns false if no fetch has finished with the
// issuer's current settings, or its keys aren't fetched.
func (f *Fetcher) statusOf(issuer bus.Issuer) (fetchStatus, bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if s := f.statuses[issuer.Name]; hasFetchedKeys(issuer) && s.matchesSettings(issuer) {
		return s, true
	}
	return fetchStatus{}, false
}

// announce sends the outcome of the last fetch for issuer to the other nodes.
func (f *Fetcher) announce(issuer bus.Issuer) {
	s, isKnown := f.statusOf(issuer)
	if body, err := json.Marshal(s); isKnown && err == nil {
		_ = f.cfg.Admin.Conn.Publish(statusPrefix+string(issuer.Name), body) // the status is repeated at each statusInterval
	}
}

// handleStatus stores a fetch outcome that a node has announced, if it is newer or was made with different issuer
// settings.
func (f *Fetcher) handleStatus(m *nats.Msg) {
	var s fetchStatus
	if json.Unmarshal(m.Data, &s) != nil {
		return
	}

	f.mu.Lock()
	defer f.mu.Unlock()

	// ChangedAt identifies the issuer's settings.
	if known := f.statuses[s.Issuer]; !known.ChangedAt.Equal(s.ChangedAt) || s.StartedAt.After(known.StartedAt) {
		f.statuses[s.Issuer] = s
	}
}

// handleUnknownKey records that an auth service has seen a token signed with an unknown key, which triggers a fetch for
// that issuer. It runs on every node, because the primary, the one node that fetches keys, may die before it has
// fetched the keys.
func (f *Fetcher) handleUnknownKey(m *nats.Msg) {
	issuer, exists := f.cfg.Admin.View.State().Issuer(bus.IssuerName(strings.TrimPrefix(m.Subject, workload.KeyRequestPrefix)))
	if !exists {
		return
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	f.unknownKeyAt[issuer.Name] = f.cfg.Admin.Now()
}

// FillStatus adds the time and error of the last key fetch to each issuer. f may be nil.
func (f *Fetcher) FillStatus(issuers []bus.IssuerInfo) {
	if f == nil {
		return
	}
	for i := range issuers {
		s, _ := f.statusOf(issuers[i].Issuer)
		issuers[i].FetchedAt, issuers[i].FetchError = s.FetchedAt, s.Error
	}
}

// Describe implements prometheus.Collector.
func (f *Fetcher) Describe(ch chan<- *prometheus.Desc) {
	f.fetches.Describe(ch)
	ch <- f.failing
}

// Collect implements prometheus.Collector.
func (f *Fetcher) Collect(ch chan<- prometheus.Metric) {
	f.fetches.Collect(ch)
	failing := 0
	for _, issuer := range f.cfg.Admin.View.State().Issuers() {
		if s, _ := f.statusOf(issuer); s.Error != "" {
			failing++
		}
	}
	ch <- prometheus.MustNewConstMetric(f.failing, prometheus.GaugeValue, float64(failing))
}
