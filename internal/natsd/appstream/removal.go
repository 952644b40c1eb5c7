package appstream

import (
	"context"
	"math"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/natsd/sys"
)

// Removal describes which messages a stream's replicas may have removed automatically.
type Removal struct {
	Retention    string
	AllowsTTL    bool      // any message may have expired
	ExpiredUntil time.Time // earlier messages may have exceeded the maximum age; zero if the stream has none
	AckFloor     uint64    // every consumer has acknowledged the messages up to here; math.MaxUint64 without consumers
}

// RemovalRules finds out which messages of an account's streams may have been removed legitimately, by expiry or after
// being acknowledged. It returns the rules for each stream, by name.
//
// It uses the servers that respond within 2 s. The responses can be very large, so call it only from commands and not
// from services (see [Retentions]).
func RemovalRules(ctx context.Context, servers sys.AppSurvey, account bus.AppAccount) (map[string]Removal, error) {
	byNode, err := requestStreams(ctx, servers, account, sys.JszRequest{Consumers: true, Configs: true})

	// Merge the servers' reports. AckFloor is the sequence up to which every consumer on every server has acknowledged.
	// It is a minimum, so it starts at the highest value, and stays there if the stream has no consumers.
	rules := map[string]Removal{}
	for _, streams := range byNode {
		for _, s := range streams {
			rule, isKnown := rules[s.Name]
			if !isKnown {
				rule = Removal{Retention: s.Config.Retention, AllowsTTL: s.Config.AllowTTL, AckFloor: math.MaxUint64}
			}
			if s.Config.MaxAge > 0 {
				// Messages older than MaxAge may have expired. Move that cutoff a little later, in case the server's
				// clock is ahead of ours.
				rule.ExpiredUntil = time.Now().Add(stream.ClockTolerance - s.Config.MaxAge)
			}
			for _, c := range s.Consumers {
				rule.AckFloor = min(rule.AckFloor, c.AckFloor.Stream)
			}
			rules[s.Name] = rule
		}
	}
	return rules, err
}
