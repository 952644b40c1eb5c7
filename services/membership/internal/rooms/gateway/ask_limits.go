package gateway

import (
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
	"golang.org/x/time/rate"

	"unibus.internal/bus"
)

var (
	errTooManyRequests = bus.E(bus.Unavailable, "too many requests; try again later")
	errUnknownTicket   = bus.E(bus.NotFound, "the request has expired, or the gateway has restarted since")
)

// volumeLimiter limits the messages and bytes per second for each key, with a burst of one second's worth. It never
// evicts keys. Its size is still bounded, because the only keys are users who can connect and rooms that exist.
type volumeLimiter[K comparable] struct {
	bytesPerSecond, minSize int // counting each message as at least minSize bytes enforces the message limit

	mu      sync.Mutex
	buckets map[K]*rate.Limiter
}

func newVolumeLimiter[K comparable](messages, bytes int) *volumeLimiter[K] {
	return &volumeLimiter[K]{bytesPerSecond: bytes, minSize: bytes / messages, buckets: map[K]*rate.Limiter{}}
}

// allow reports whether key may send a message of size bytes now, and if so deducts it from key's budget. Each message
// counts as at least minSize bytes, which also limits the number of messages.
func (l *volumeLimiter[K]) allow(key K, size int, now time.Time) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	b := l.buckets[key]
	if b == nil {
		b = rate.NewLimiter(rate.Limit(l.bytesPerSecond), l.bytesPerSecond)
		l.buckets[key] = b
	}
	return b.AllowN(now, max(size, l.minSize))
}

// maxRememberedResponses is how many answered requests are remembered for each responder.
const maxRememberedResponses = 64

// answeredRequests remembers the latest requests with protocol.OneEachHeader that each responder has answered. Each responder
// has its own list, so none can push out the entries of another. Like volumeLimiter it never evicts keys. The zero value
// is ready to use.
type answeredRequests struct {
	mu       sync.Mutex
	byOrigin map[string][]uint64 // ticket IDs, the newest last
}

// add records that the responder origin has answered the request with this ticket ID, and reports whether that is its
// first response to that request. Only each responder's latest maxRememberedResponses are remembered.
func (a *answeredRequests) add(origin string, id uint64) (isFirst bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	ids := a.byOrigin[origin]
	if slices.Contains(ids, id) {
		return false
	}

	if len(ids) == maxRememberedResponses {
		ids = slices.Delete(ids, 0, 1)
	}
	if a.byOrigin == nil {
		a.byOrigin = map[string][]uint64{}
	}
	a.byOrigin[origin] = append(ids, id)
	return true
}

// liveResult classifies the outcome of relaying a live request or response, for metrics.
type liveResult int

const (
	liveOK liveResult = iota
	liveInvalid
	liveForbidden
	liveLimited
	liveUnavailable
	liveExpired      // only of responses
	liveNoResponders // the server has responded; only of responses
	numLiveResults
)

// liveResultOf classifies the error from relaying a live request or response, for metrics.
func liveResultOf(err error) liveResult {
	switch code := bus.CodeOf(err); {
	case err == nil:
		return liveOK
	case errors.Is(err, errTooManyRequests):
		return liveLimited
	case errors.Is(err, errUnknownTicket):
		return liveExpired
	case errors.Is(err, errNoResponders):
		return liveNoResponders
	case code == bus.Invalid:
		return liveInvalid
	case code == bus.Forbidden:
		return liveForbidden
	}
	return liveUnavailable
}

// liveMetrics counts relayed live requests and responses by outcome.
type liveMetrics struct {
	requests, responses [numLiveResults]prometheus.Counter
}

// newLiveMetrics registers the counters for relayed requests and responses, and resolves one counter per result.
func newLiveMetrics(reg prometheus.Registerer) (m liveMetrics) {
	counters := func(name, help, label string) *prometheus.CounterVec {
		return promauto.With(reg).NewCounterVec(prometheus.CounterOpts{Name: name, Help: help}, []string{label})
	}

	requests := counters("unibus_gateway_live_requests_total",
		"Request-reply requests in rooms. The result is ok (forwarded), invalid, forbidden, limited (rate limit) or unavailable "+
			"(the node cannot confirm that its access data is current).", "result")
	responses := counters("unibus_gateway_live_responses_total",
		"Replies to requests in rooms. The results are the same as for requests, plus expired (the reply came after a minute or a "+
			"restart) and no_responders (nobody was subscribed).", "result")

	// The labels are in the order of the liveResult constants.
	for result, label := range [numLiveResults]string{"ok", "invalid", "forbidden", "limited", "unavailable", "expired", "no_responders"} {
		m.responses[result] = responses.WithLabelValues(label)
		if liveResult(result) < liveExpired { // the later results apply only to responses
			m.requests[result] = requests.WithLabelValues(label)
		}
	}
	return m
}
