// Package issuerkeys refreshes the public keys that verify workload tokens, such as those Kubernetes issues to pods. One
// node, the primary, downloads each issuer's keys and stores any changes. Logins never wait for a download, and if one
// fails, the previous keys stay in use.
package issuerkeys

import (
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/prometheus/client_golang/prometheus"

	"unibus.internal/bus"
	"unibus.internal/bus/admin"
	"unibus.internal/bus/change"
	"unibus.internal/internal/workload"
)

const (
	// statusPrefix, with an issuer's name, is the subject of a status. Every release's accounts.conf allows unibus.ask.*.*.
	statusPrefix = "unibus.ask.issuer-status."
	// statusInterval is how often the primary repeats each status, for a node that has restarted.
	statusInterval = 15 * time.Second
	checkInterval  = time.Second
	storeTimeout   = 30 * time.Second
	maxErrorLength = 300

	// keysAction is the entry in the audit log for keys that a fetch has changed.
	keysAction = "issuer.keys"
)

// Config configures a Fetcher.
type Config struct {
	Admin     *admin.Live // acts as the service
	IsPrimary func() bool
	Log       *slog.Logger
}

// Fetcher fetches keys, and knows how that went. It is a prometheus.Collector, and safe for concurrent use.
type Fetcher struct {
	cfg     Config
	fetches *prometheus.CounterVec
	failing *prometheus.Desc

	mu           sync.Mutex
	statuses     map[bus.IssuerName]status
	unknownKeyAt map[bus.IssuerName]time.Time
	isRunning    map[bus.IssuerName]bool
}

// New returns a Fetcher. Call Run to start it.
func New(cfg Config) *Fetcher {
	f := &Fetcher{
		cfg: cfg, statuses: map[bus.IssuerName]status{}, unknownKeyAt: map[bus.IssuerName]time.Time{}, isRunning: map[bus.IssuerName]bool{},
		fetches: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "unibus_issuer_fetches_total",
			Help: "Attempts to download the signing keys of a token issuer such as Kubernetes, by result (ok or failed). One node downloads " +
				"them for the cluster.",
		}, []string{"result"}),
		failing: prometheus.NewDesc("unibus_issuers_failing", "Token issuers whose signing keys could not be downloaded or stored at the last attempt.", nil, nil),
	}
	f.fetches.WithLabelValues("ok")
	f.fetches.WithLabelValues("failed")
	return f
}

// Run fetches keys until ctx ends.
func (f *Fetcher) Run(ctx context.Context) {
	for prefix, handle := range map[string]nats.MsgHandler{workload.KeyRequestPrefix: f.handleUnknownKey, statusPrefix: f.handleStatus} {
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
		case <-bus.NextTick(time.Now(), checkInterval):
		}
		issuers := f.cfg.Admin.View.State().Issuers()
		if len(issuers) == 0 || !f.cfg.IsPrimary() {
			continue
		}
		now := f.cfg.Admin.Now()
		for _, issuer := range issuers {
			if f.begin(issuer, now) { // each fetch has its own goroutine, so that a silent issuer delays no other
				running.Go(func() { f.refresh(ctx, issuer, now) })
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

// begin reports whether a fetch is due, and then marks it as running.
func (f *Fetcher) begin(issuer bus.Issuer, now time.Time) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.isRunning[issuer.Name] || !isDue(issuer, f.statuses[issuer.Name], f.unknownKeyAt[issuer.Name], now) {
		return false
	}
	f.isRunning[issuer.Name] = true
	return true
}

func (f *Fetcher) refresh(ctx context.Context, issuer bus.Issuer, startedAt time.Time) {
	keys, err := fetchKeys(ctx, issuer)
	if err == nil && !issuer.HasKeys(keys) {
		err = f.store(ctx, issuer, keys)
	}
	if ctx.Err() != nil {
		return
	}
	last, _ := f.statusOf(issuer)
	next := status{Issuer: issuer.Name, ChangedAt: issuer.ChangedAt, StartedAt: startedAt, FetchedAt: new(startedAt.UTC().Truncate(time.Second))}
	result := "ok"
	if err != nil {
		result = "failed"
		next.FetchedAt = last.FetchedAt
		next.Error = bus.Truncate(bus.RedactSecrets(err.Error()), maxErrorLength)
		f.cfg.Log.Warn("cannot fetch the keys of an issuer; the former ones stay", "issuer", issuer.Name, "err", next.Error)
	}
	f.fetches.WithLabelValues(result).Inc()
	f.mu.Lock()
	f.statuses[issuer.Name] = next
	delete(f.isRunning, issuer.Name)
	f.mu.Unlock()
	f.announce(issuer)
}

func (f *Fetcher) store(ctx context.Context, issuer bus.Issuer, keys []bus.IssuerKey) error {
	ctx, cancel := context.WithTimeout(ctx, storeTimeout)
	defer cancel()
	entry := bus.AuditEntry{Detail: fmt.Sprintf("issuer %s, keys %s", issuer.Name, strings.Join(bus.IssuerKeyIDs(keys), " "))}
	_, err := f.cfg.Admin.Change(ctx, keysAction, entry, func() (change.Result, error) {
		return f.cfg.Admin.Store.StoreFetchedKeys(ctx, issuer, keys)
	})
	if err != nil {
		return fmt.Errorf("the new keys cannot be stored: %w", err)
	}
	return nil
}

// statusOf returns the status of an issuer, if a fetch with its present settings has ended.
func (f *Fetcher) statusOf(issuer bus.Issuer) (status, bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if s := f.statuses[issuer.Name]; isFetched(issuer) && s.isOf(issuer) {
		return s, true
	}
	return status{}, false
}

func (f *Fetcher) announce(issuer bus.Issuer) {
	s, isKnown := f.statusOf(issuer)
	if body, err := json.Marshal(s); isKnown && err == nil {
		_ = f.cfg.Admin.Conn.Publish(statusPrefix+string(issuer.Name), body) // the status is repeated at each statusInterval
	}
}

func (f *Fetcher) handleStatus(m *nats.Msg) {
	var s status
	if json.Unmarshal(m.Data, &s) != nil {
		return
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if known := f.statuses[s.Issuer]; !known.ChangedAt.Equal(s.ChangedAt) || s.StartedAt.After(known.StartedAt) {
		f.statuses[s.Issuer] = s
	}
}

// handleUnknownKey notes that an auth service has seen an unknown key of an issuer. It runs on every node, because
// the primary may die before it has fetched the keys.
func (f *Fetcher) handleUnknownKey(m *nats.Msg) {
	issuer, exists := f.cfg.Admin.View.State().Issuer(bus.IssuerName(strings.TrimPrefix(m.Subject, workload.KeyRequestPrefix)))
	if !exists {
		return
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	f.unknownKeyAt[issuer.Name] = f.cfg.Admin.Now()
}

// FillStatus adds to each issuer how its last fetch went. f may be nil.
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
