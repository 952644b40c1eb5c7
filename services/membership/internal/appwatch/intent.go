package appwatch

import (
	"cmp"
	"strings"
	"time"

	"unibus.internal/bus"
)

// metadata has the only keys that are read of the metadata of a stream or consumer. Their text is never passed on.
type metadata struct {
	MaxRest     string    `json:"unibus.max_rest"`
	Losses      string    `json:"unibus.losses"`
	IsRestoring isPresent `json:"unibus.restoring"`         // unibusctl restore removes it when the stream is complete
	IsDeferring isPresent `json:"unibus.deferred-settings"` // its last step removes this; until then the stream can lack its subjects
}

// inheriting returns a consumer's metadata, completed by that of its stream.
func (m metadata) inheriting(stream metadata) metadata {
	return metadata{MaxRest: cmp.Or(m.MaxRest, stream.MaxRest), Losses: cmp.Or(m.Losses, stream.Losses)}
}

// intent ignores a value that it does not understand, so that a typo silences nothing.
func (m metadata) intent() (intent bus.AppIntent) {
	switch strings.ToLower(strings.TrimSpace(m.Losses)) {
	case "", "reported":
	case "intended":
		intent.LossesIntended = true
	default:
		intent.InvalidMetadata = bus.AppLossesKey
	}
	if m.MaxRest == "" {
		return intent
	}
	rest, err := bus.ParseDuration(m.MaxRest)
	if err != nil {
		intent.InvalidMetadata = bus.AppMaxRestKey
	}
	intent.MaxRestSeconds = int64(rest / time.Second)
	return intent
}

// patienceOf returns for how long messages may wait before that is a fault.
func patienceOf(intent bus.AppIntent) time.Duration {
	return max(minPatience, time.Duration(intent.MaxRestSeconds)*time.Second)
}

// isLosing reports whether a loss at lostAt needs attention now.
func isLosing(intent bus.AppIntent, lostAt, now time.Time) bool {
	return !intent.LossesIntended && !lostAt.IsZero() && now.Sub(lostAt) < lossMemory
}
