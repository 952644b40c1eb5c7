package appstream

import (
	"context"
	"fmt"
	"math"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/stream"
	"unibus.internal/bus/sys"
)

// Removal describes which messages a stream's replicas may have removed on their own.
type Removal struct {
	Retention    string
	AllowsTTL    bool      // any message may have expired
	ExpiredUntil time.Time // older messages may have exceeded the maximum age; zero if there is none
	AckFloor     uint64    // every consumer has acknowledged the messages up to here; math.MaxUint64 without consumers
}

// RemovalRules returns the Removal of each stream of an account, by name, from the servers that respond within 2 s. Like
// [Retentions], it is for commands.
func RemovalRules(ctx context.Context, servers sys.AppSurvey, account bus.AppAccount) (map[string]Removal, error) {
	byNode, err := askForStreams[struct {
		Holding
		Config struct {
			Retention string        `json:"retention"`
			MaxAge    time.Duration `json:"max_age"`
			AllowsTTL bool          `json:"allow_msg_ttl"`
		} `json:"config"`
	}](ctx, servers, fmt.Sprintf(`{"account":%q,"streams":true,"consumer":true,"config":true}`, account.NATSAccount()))
	rules := map[string]Removal{}
	for _, streams := range byNode {
		for _, s := range streams {
			r, isKnown := rules[s.Name]
			if !isKnown {
				r = Removal{Retention: s.Config.Retention, AllowsTTL: s.Config.AllowsTTL, AckFloor: math.MaxUint64}
			}
			if s.Config.MaxAge > 0 {
				r.ExpiredUntil = time.Now().Add(stream.ClockTolerance - s.Config.MaxAge)
			}
			for _, c := range s.Consumers {
				r.AckFloor = min(r.AckFloor, c.AckFloor.Stream)
			}
			rules[s.Name] = r
		}
	}
	return rules, err
}
