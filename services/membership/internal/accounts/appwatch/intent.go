package appwatch

import (
	"cmp"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
)

// metadata holds the only keys that are decoded from a stream's or consumer's metadata. Their text is never passed on.
type metadata struct {
	MaxRest             string    `json:"unibus.max_rest"`
	Losses              string    `json:"unibus.losses"`
	IsRestoring         isPresent `json:"unibus.restoring"`         // unibusctl restore removes it when the stream is complete
	HasDeferredSettings isPresent `json:"unibus.deferred-settings"` // removed by the restore's last step; until then, subjects may be missing
}

// withDefaults returns a consumer's metadata, with unset values taken from its stream's metadata.
func (m metadata) withDefaults(stream metadata) metadata {
	return metadata{MaxRest: cmp.Or(m.MaxRest, stream.MaxRest), Losses: cmp.Or(m.Losses, stream.Losses)}
}

// intent parses the metadata in which an application declares that message losses or long waits are expected. An
// invalid value is flagged and otherwise ignored, so that a typo can't silence a problem.
func (m metadata) intent() (intent bus.AppIntent) {
	switch strings.ToLower(strings.TrimSpace(m.Losses)) {
	case "", "reported":
	case "intended":
		intent.LossesIntended = true
	default:
		intent.InvalidMetadata = protocol.AppLossesKey
	}

	// MaxRest is how long messages may wait for the application, such as "15m".
	if m.MaxRest == "" {
		return intent
	}
	maxRest, err := bus.ParseDuration(m.MaxRest)
	if err != nil {
		intent.InvalidMetadata = protocol.AppMaxRestKey
	}
	intent.MaxRestSeconds = int64(maxRest / time.Second)
	return intent
}

// declaredGracePeriod returns how long messages may wait before that is reported as a problem.
func declaredGracePeriod(intent bus.AppIntent) time.Duration {
	return max(minGracePeriod, time.Duration(intent.MaxRestSeconds)*time.Second)
}

// isRecentLoss reports whether a loss at lostAt is recent enough to report, and isn't declared as intended.
func isRecentLoss(intent bus.AppIntent, lostAt, now time.Time) bool {
	return !intent.LossesIntended && !lostAt.IsZero() && now.Sub(lostAt) < lossReportPeriod
}
