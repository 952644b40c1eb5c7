package issuerkeys

import (
	"time"

	"unibus.internal/bus"
)

const (
	// refreshInterval is the time between routine fetches. It limits how long a key that its issuer has withdrawn stays valid,
	// as long as the issuer can be reached.
	refreshInterval = time.Hour
	// minFetchInterval bounds the fetches for one issuer. Anybody who knows an audience can send a token with an unknown key.
	minFetchInterval = time.Minute
)

// status is what the nodes know about the last fetch for one issuer. They tell each other, so that the next primary keeps the pace.
type status struct {
	Issuer    bus.IssuerName `json:"issuer"`
	ChangedAt time.Time      `json:"changed_at"` // identifies the issuer's settings with which the fetch was made
	StartedAt time.Time      `json:"started_at"`
	FetchedAt *time.Time     `json:"fetched_at,omitempty"` // the last success
	Error     string         `json:"error,omitempty"`
}

func (s status) isOf(issuer bus.Issuer) bool { return s.ChangedAt.Equal(issuer.ChangedAt) }

// isFetched reports whether the nodes fetch the keys of an issuer.
func isFetched(issuer bus.Issuer) bool { return !issuer.Pasted && !issuer.Removed }

// isDue reports whether to fetch now. unknownKeyAt is when a token last had an unknown key. It is a pure function.
func isDue(issuer bus.Issuer, last status, unknownKeyAt, now time.Time) bool {
	age := now.Sub(last.StartedAt).Abs() // a clock that was set back must not stop the fetches
	switch {
	case !isFetched(issuer):
		return false
	case !last.isOf(issuer): // new settings need no rate limit, because only an admin can change them
		return true
	case age < minFetchInterval:
		return false
	}
	return last.Error != "" || unknownKeyAt.After(last.StartedAt) || age >= refreshInterval
}
