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

// fetchStatus is the outcome of the last fetch for one issuer. The nodes share it, so that a new primary keeps to the
// schedule.
type fetchStatus struct {
	Issuer    bus.IssuerName `json:"issuer"`
	ChangedAt time.Time      `json:"changed_at"` // identifies the issuer's settings with which the fetch was made
	StartedAt time.Time      `json:"started_at"`
	FetchedAt *time.Time     `json:"fetched_at,omitempty"` // the last success
	Error     string         `json:"error,omitempty"`
}

func (s fetchStatus) matchesSettings(issuer bus.Issuer) bool {
	return s.ChangedAt.Equal(issuer.ChangedAt)
}

// hasFetchedKeys reports whether the nodes download an issuer's keys, which they don't if the keys were entered
// manually.
func hasFetchedKeys(issuer bus.Issuer) bool { return !issuer.Pasted && !issuer.Removed }

// isDue reports whether an issuer's keys should be fetched now. unknownKeyAt is when a token was last signed with an
// unknown key. It is a pure function.
func isDue(issuer bus.Issuer, last fetchStatus, unknownKeyAt, now time.Time) bool {
	age := now.Sub(last.StartedAt).Abs() // a clock that was set back must not stop the fetches
	switch {
	case !hasFetchedKeys(issuer): // the keys were entered manually, or the issuer was removed
		return false
	case !last.matchesSettings(issuer): // new settings need no rate limit, because only an admin can change them
		return true
	case age < minFetchInterval:
		return false
	}
	return last.Error != "" || unknownKeyAt.After(last.StartedAt) || age >= refreshInterval
}
